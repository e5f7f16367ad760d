%% SPDX-License-Identifier: Apache-2.0
%% Emits events as an application does, and measures how long that takes.
-module(emitter).
-export([bare/1, costs/2, count/3, flood/2]).

%% The cheapest possible forwarding handler, which sends one message to another process.
bare(Event) ->
    Receiver = spawn(fun Drain() -> receive _ -> Drain() end end),
    Handler = fun(Name, Measurements, Metadata, Pid) -> Pid ! {Name, Measurements, Metadata} end,
    telemetry:attach_many(bare, [Event], Handler, Receiver).

%% Nanoseconds that the process spends on each of these events, in their order. The events alternate in
%% runs of 20, at one per millisecond, so that changes in the machine's load affect all of them equally.
costs(Events, Rounds) ->
    Times = [{Event, one(Event, N)} || _ <- lists:seq(1, Rounds), Event <- Events, N <- lists:seq(1, 20)],
    [least([Time || {Name, Time} <- Times, Name =:= Event]) || Event <- Events].

%% Returns the 5th percentile, because slower samples include time spent waiting for the CPU.
least(Times) -> lists:nth(length(Times) div 20, lists:sort(Times)).

one(Event, N) ->
    Metadata = #{item => <<"tea">>, customer => <<"Ada">>, telemetry_span_context => make_ref()},
    timer:sleep(1),
    Before = erlang:monotonic_time(),
    telemetry:execute(Event, #{system_time => erlang:system_time(), n => N}, Metadata),
    erlang:convert_time_unit(erlang:monotonic_time() - Before, native, nanosecond).

%% Emits events at a given rate per second, two for each span, and returns their count.
flood(Rate, Seconds) ->
    Begun = erlang:monotonic_time(millisecond),
    run(Rate, Begun, Begun + Seconds * 1000, 0).

run(Rate, Begun, End, Done) ->
    Now = min(erlang:monotonic_time(millisecond), End),
    Due = (Now - Begun) * Rate div 2000,
    [operation() || _ <- lists:seq(Done + 1, Due)],
    if
        Now =:= End -> 2 * Due;
        true -> timer:sleep(2), run(Rate, Begun, End, Due)
    end.

%% Emits three events for each number, at a given rate, until it receives `stop`. The file outlives the node.
%% It records the last number, how many were emitted while a forwarding handler was attached, for how many that
%% is uncertain, and how many were emitted while a metrics handler was attached.
count(File, First, Rate) ->
    spawn(fun() ->
        {ok, Device} = file:open(File, [write, raw, binary]),
        count(Device, Rate, erlang:monotonic_time(millisecond), {First, First, 0, 0, 0})
    end).

count(Device, Rate, Begun, {First, Next, Sure, Unsure, Counted} = Counts) ->
    Due = First + (erlang:monotonic_time(millisecond) - Begun) * Rate div 1000,
    receive stop -> ok
    after if Next < Due -> 0; true -> 2 end ->
        if
            Next >= Due -> count(Device, Rate, Begun, Counts);
            true ->
                {Before, Counts0} = handled(),
                step(Next),
                All = Counted + Counts0,
                New = case {Before, handled()} of
                    {1, {1, _}} -> {First, Next + 1, Sure + 1, Unsure, All};
                    {0, {0, _}} -> {First, Next + 1, Sure, Unsure, All};
                    _ -> {First, Next + 1, Sure, Unsure + 1, All}
                end,
                ok = file:pwrite(Device, 0, << <<N:64>> || N <- tl(tuple_to_list(New)) >>),
                count(Device, Rate, Begun, New)
        end
    end.

%% Returns whether each kind of handler is attached, as 0 or 1.
handled() ->
    Sizes = [tuple_size(Config) || #{config := Config} <- telemetry:list_handlers([soak, step])],
    {length([Size || Size <- Sizes, Size =:= 4]), length([Size || Size <- Sizes, Size =:= 3])}.

step(Number) ->
    Metadata = #{number => Number},
    telemetry:execute([soak, task, start], #{system_time => erlang:system_time()}, Metadata),
    telemetry:execute([soak, task, stop], #{duration => 5}, Metadata),
    telemetry:execute([soak, step], #{}, Metadata).

operation() ->
    Metadata = #{item => <<"tea">>},
    telemetry:execute([shop, checkout, start], #{system_time => erlang:system_time()}, Metadata),
    telemetry:execute([shop, checkout, stop], #{duration => 5}, Metadata).
