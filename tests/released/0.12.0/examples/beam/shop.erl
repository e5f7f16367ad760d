%% SPDX-License-Identifier: Apache-2.0
%%
%% An Erlang application that emits events with the `telemetry` library. It does not depend on heliograph.
%%
%%     erlc shop.erl
%%     erl -name shop@127.0.0.1 -setcookie secret -pa PATH/TO/telemetry/ebin -s shop
-module(shop).
-export([start/0, checkout/2]).

start() ->
    {ok, _} = application:ensure_all_started(telemetry),
    spawn(fun Loop() -> checkout(<<"tea">>, rand:uniform(300)), Loop() end).

%% A customer pays for an item, which takes the given number of milliseconds.
checkout(Item, Time) ->
    Metadata = #{item => Item, customer => <<"ada@shop.example">>},
    StartTime = erlang:monotonic_time(),
    telemetry:execute([shop, checkout, start], #{system_time => erlang:system_time()}, Metadata),
    timer:sleep(Time),
    Duration = erlang:monotonic_time() - StartTime,
    telemetry:execute([shop, checkout, stop], #{duration => Duration}, Metadata).
