%% SPDX-License-Identifier: Apache-2.0
%%
%% A stand-in for the `telemetry` library, which Debian doesn't package. It has the functions that
%% `heliograph.beam` calls and, like the original, detaches a handler that fails.
-module(telemetry).
-export([start/0, execute/2, execute/3, attach_many/4, detach/1, list_handlers/1]).

start() ->
    Self = self(),
    Owner = spawn(fun() ->
        register(telemetry_handler_table, self()),
        ets:new(?MODULE, [named_table, public, duplicate_bag, {read_concurrency, true}]),
        Self ! ready,
        receive stop -> ok end
    end),
    receive ready -> Owner end.

execute(Event, Measurements) -> execute(Event, Measurements, #{}).

execute(Event, Measurements, Metadata) ->
    lists:foreach(fun({_, Id, Function, Config}) ->
        try Function(Event, Measurements, Metadata, Config)
        catch _:_ -> detach(Id) end
    end, ets:lookup(?MODULE, Event)).

attach_many(Id, Events, Function, Config) ->
    case ets:match_object(?MODULE, {'_', Id, '_', '_'}) of
        [] -> ets:insert(?MODULE, [{Event, Id, Function, Config} || Event <- Events]), ok;
        _ -> {error, already_exists}
    end.

detach(Id) ->
    case ets:match_object(?MODULE, {'_', Id, '_', '_'}) of
        [] -> {error, not_found};
        _ -> ets:match_delete(?MODULE, {'_', Id, '_', '_'}), ok
    end.

list_handlers(Prefix) ->
    [#{id => Id, event_name => Event, function => Function, config => Config}
     || {Event, Id, Function, Config} <- ets:tab2list(?MODULE), lists:prefix(Prefix, Event)].
