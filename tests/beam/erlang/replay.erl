%% SPDX-License-Identifier: Apache-2.0
%%
%% Replays a recording from tests/data/beam in its original order, with one process for each recorded process.
%% It doesn't pause between events: they keep their recorded durations, but get the current time.
-module(replay).
-export([run/2]).

%% Replays the scenarios with these labels, or the whole file if there are none. Processes whose exit isn't part
%% of the replay exit normally at its end.
run(File, Labels) ->
    {_, Monitor} = spawn_monitor(fun() ->
        Entries = read(File),
        [] = Labels -- [Label || {scenario, Label} <- Entries],
        lists:foreach(fun play/1, select(Entries, Labels, false)),
        [stop(Pid, normal) || {{'$pid', _}, Pid} <- get()]
    end),
    receive
        {'DOWN', Monitor, _, _, normal} -> ok;
        {'DOWN', Monitor, _, _, Reason} -> {error, Reason}
    end.

%% Parsing takes longer than replaying, so the result is cached.
read(File) ->
    case persistent_term:get({replay, File}, none) of
        none ->
            {ok, Entries} = file:consult(File),
            persistent_term:put({replay, File}, Entries),
            Entries;
        Entries ->
            Entries
    end.

select(Entries, [], _) -> Entries;
select([{scenario, Label} | Rest], Labels, _) -> select(Rest, Labels, lists:member(Label, Labels));
select([Entry | Rest], Labels, true) -> [Entry | select(Rest, Labels, true)];
select([_ | Rest], Labels, false) -> select(Rest, Labels, false);
select([], _, _) -> [].

play({scenario, _}) ->
    ok;
play({event, _, Process, Callers, Name, Measurements, Metadata}) ->
    Pid = restore(Process),
    Monitor = monitor(process, Pid),
    Pid ! {emit, self(), restore(Callers), Name, Measurements, restore(Metadata)},
    receive
        emitted -> demonitor(Monitor, [flush]);
        {'DOWN', Monitor, _, _, Reason} -> exit({Name, Reason})
    end;
play({exit, _, Process, Reason}) ->
    stop(restore(Process), restore(Reason)).

emitter() ->
    receive
        {emit, From, Callers, Name, Measurements, Metadata} ->
            put('$callers', Callers),
            telemetry:execute(Name, maps:map(fun update_time/2, Measurements), Metadata),
            From ! emitted,
            emitter();
        {exit, Reason} ->
            exit(Reason)
    end.

update_time(system_time, _) -> erlang:system_time();
update_time(monotonic_time, _) -> erlang:monotonic_time();
update_time(_, Value) -> Value.

%% A relay only learns the exit reason if it already monitors the process, and must report it before later events.
stop(Pid, Reason) ->
    Relays = [Relay || #{config := {_, _, Relay, _}} <- telemetry:list_handlers([heliograph])],
    [await:idle(Relay) || Relay <- Relays],
    Monitor = monitor(process, Pid),
    Pid ! {exit, Reason},
    receive {'DOWN', Monitor, _, _, _} -> ok end,
    [await:untracked(Relay, Pid) || Relay <- Relays].

%% Replaces the recording's placeholders with real terms.
restore({'$pid', _} = Placeholder) -> get_or_create(Placeholder, fun() -> spawn(fun emitter/0) end);
restore({'$ref', _} = Placeholder) -> get_or_create(Placeholder, fun make_ref/0);
restore({'$port', _}) -> hd(erlang:ports());
restore('$fun') -> fun() -> ok end;
restore([Head | Tail]) -> [restore(Head) | restore(Tail)];
restore(Tuple) when is_tuple(Tuple) -> list_to_tuple(restore(tuple_to_list(Tuple)));
restore(Map) when is_map(Map) -> maps:from_list(restore(maps:to_list(Map)));
restore(Term) -> Term.

get_or_create(Placeholder, Create) ->
    case get(Placeholder) of
        undefined -> put(Placeholder, Create()), get(Placeholder);
        Term -> Term
    end.
