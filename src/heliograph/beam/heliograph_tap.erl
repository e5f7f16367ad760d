%% SPDX-License-Identifier: Apache-2.0
%%
%% The tap: the module that heliograph loads into an observed node to capture its telemetry events.
%%
%% A handler runs in the process that emits an event. It extracts the requested fields and passes them to
%% a relay process on the same node, which forwards them to the observer. Application processes never
%% block: the handler uses credit-based flow control for events and bytes, and the relay only sends what
%% the connection accepts immediately. Everything else is dropped and counted. The handler only inspects
%% as much of a value as may be sent, so the cost of an event doesn't grow with the size of its values.
%%
%% When the observer disconnects, the relay detaches the handler and stores two numbers for the next observer
%% with the same catalogs: how many events were never handled, and how many were handled but not exported.
%% If the relay dies, the handler crashes once it runs out of credit, which makes telemetry detach it.
%%
%% A separate handler aggregates metrics in an ETS table that is owned by a keeper process. The keeper outlives
%% the observer by several minutes, so that the next observer can continue the same totals.
%%
%% Nodes load the precompiled `heliograph_tap.beam`. After any change to this file, rebuild it with:
%%   python -m tests.beam.compile_tap
%% Don't use binary pattern matching: Erlang/OTP 29 rejects the code that older compilers generate for it.
-module(heliograph_tap).
-export([event/4, start/6, count/4, counting/1, exporters/0, sweep/0, dead/1, prefixes/0, handled/0, seen/1]).

%% Size limits in bytes for: all values of an event, one value, one string, one message, data in flight to the
%% observer, events queued for the relay, and the metrics table. The limit for the relay's heap is in words.
limit(event) -> 16384;
limit(value) -> 8192;
limit(text) -> 2048;
limit(message) -> 32768;
limit(in_flight) -> 262144;
limit(queue) -> 2097152;
limit(metrics) -> 8388608;
limit(heap) -> 2097152.

%% Indexes into a relay's atomics: the event credit, the number of events that the observer would lose if it
%% were killed, the byte credit, and the number of events dropped for lack of byte credit.
-define(EVENTS, 1).
-define(UNEXPORTED, 2).
-define(BYTES, 3).
-define(OVER_BUDGET, 4).

%% The batching delay in milliseconds. A message costs both sides more than an event does, and evicts the
%% application's data from the CPU cache. If the node is killed, the pending batch is lost.
-define(BATCH_DELAY_MS, 3).
%% The interval, in milliseconds, for checking that a handler is still attached.
-define(CHECK_INTERVAL_MS, 1000).
%% How long, in seconds, metrics are still aggregated after an observer last fetched them.
-define(RETENTION_S, 600).
%% A marker event that is never emitted. All handlers also attach to it, so that they can be listed.
-define(MARKER_EVENT, [heliograph, observer]).
%% The maximum number of processes with open spans that the relay monitors.
-define(MAX_MONITORED, 10000).

%% -- Event handler (runs in application processes) -------------------------------------------------------------

event(Event, Measurements, Metadata, {Plan, Credit, Relay, RelayTable}) ->
    case atomics:sub_get(Credit, ?EVENTS, 1) of
        Remaining when Remaining >= 0 ->
            case atomics:get(Credit, ?BYTES) > 0 of
                true ->
                    #{Event := {Route, Step, MeasurementFields, MetadataFields}} = persistent_term:get(Plan),
                    {Budget, MeasurementValues} = extract(MeasurementFields, Measurements, limit(event), []),
                    {Unused, Values} = extract(MetadataFields, Metadata, Budget, MeasurementValues),
                    Size = 256 + limit(event) - Unused, % 256 bytes of overhead per event
                    atomics:sub(Credit, ?BYTES, Size),
                    Relay ! {event, Route, Step, [self() | callers(get('$callers'), 4)], Size, Values};
                false -> atomics:add(Credit, ?OVER_BUDGET, 1)
            end;
        Dropped -> % a negative credit counts the drops until `grant` resets it
            % The relay's table is deleted when it exits. Calling is_process_alive on the relay could block.
            true = Dropped band 63 =/= 0 orelse ets:member(RelayTable, title)
    end.

%% The callers of an Elixir task, nearest first.
callers([Pid | Rest], Limit) when is_pid(Pid), Limit > 0 -> [Pid | callers(Rest, Limit - 1)];
callers(_, _) -> [].

%% Extracts fields, each described by {Kind, Key, Path}. The atom '' marks a value that is missing or exceeds the
%% byte budget `Budget`. Returns the remaining budget, and the values prepended to `Acc`.
%% The first clauses handle the most common values inline, because the instruction cache is usually cold when
%% an event arrives, and fetching code then takes longer than running it.
extract([{Kind, Key, Path} | Rest], Map, Budget, Acc) ->
    case Map of
        #{Key := Value} when Path =:= [], is_integer(Value), Value >= 0, Value < 1 bsl 64, Kind =:= text orelse Kind =:= system_time ->
            extract(Rest, Map, Budget, [Value | Acc]);
        #{Key := Value} when Path =:= [], is_reference(Value), Kind =:= raw ->
            extract(Rest, Map, Budget, [Value | Acc]);
        #{Key := Value} when Path =:= [] -> add_value(Kind, Value, Rest, Map, Budget, Acc);
        #{Key := Value} -> add_value(Kind, find(Path, Value), Rest, Map, Budget, Acc);
        #{} when Kind =:= system_time -> extract(Rest, Map, Budget, [erlang:system_time() | Acc]);
        #{} when Kind =:= monotonic_time -> extract(Rest, Map, Budget, [erlang:monotonic_time() | Acc]);
        #{conn := #{req_headers := Headers}} when Kind =:= headers -> % Plug's and Phoenix's
            add_value(Kind, [header(Name, Headers, 128) || Name <- Path], Rest, Map, Budget, Acc);
        #{req := #{headers := Headers}} when Kind =:= headers -> % Cowboy's
            add_value(Kind, [find([Name], Headers) || Name <- Path], Rest, Map, Budget, Acc);
        #{} when Kind =:= numbers; Kind =:= keys; Kind =:= samples -> add_value(Kind, Map, Rest, Map, Budget, Acc);
        #{} -> extract(Rest, Map, Budget, ['' | Acc])
    end;
extract([], _, Budget, Acc) -> {Budget, Acc}.

add_value(Kind, Value, Rest, Map, Budget, Acc) ->
    View = reduce(Kind, Value, Budget),
    Size = if
        is_binary(View) -> 16 + byte_size(View);
        is_tuple(View); is_list(View) -> erlang:external_size(View);
        true -> 0
    end,
    if
        Size =< Budget -> extract(Rest, Map, Budget - Size, [View | Acc]);
        true -> extract(Rest, Map, Budget, ['' | Acc])
    end.

find([Key | Rest], Map) when is_map_key(Key, Map) -> find(Rest, map_get(Key, Map));
find([], Value) -> Value;
find(_, _) -> ''.

header(Name, [{Name, Value} | _], _) -> Value;
header(Name, [_ | Rest], Limit) when Limit > 0 -> header(Name, Rest, Limit - 1);
header(_, _, _) -> ''.

%% Reduces a value to the small form that is sent. An oversized value is omitted, but a result keeps its outcome.
reduce(Kind, Value, _) when is_integer(Value), Value >= 0, Value < 1 bsl 58, Kind =:= text orelse Kind =:= raw -> Value;
reduce(raw, Value, _) when is_reference(Value); is_atom(Value); is_float(Value) -> Value;
reduce(raw, Value, Budget) when not is_function(Value) ->
    case subtract_size(Value, min(Budget, limit(value))) of
        Remaining when Remaining >= 0 -> term_to_binary(Value); % a copy, so sub-binaries don't retain their parents
        _ -> reduce(result, Value, Budget)
    end;
reduce(text, Value, _) when is_binary(Value) -> copy_text(Value);
reduce(text, Value, _) when is_atom(Value); is_float(Value); is_pid(Value); is_reference(Value); is_port(Value) ->
    Value;
reduce(text, Value, _) when is_integer(Value), Value < 1 bsl 1024, Value > -(1 bsl 1024) -> Value;
reduce(text, #{'__struct__' := Name} = Struct, _) when
    Name =:= 'Elixir.DateTime'; Name =:= 'Elixir.NaiveDateTime'; Name =:= 'Elixir.Date'; Name =:= 'Elixir.Time';
    Name =:= 'Elixir.Decimal'; Name =:= 'Elixir.URI'; Name =:= 'Elixir.Version' ->
    format_if_small('Elixir.String.Chars', to_string, Struct);
reduce(text, #{'__struct__' := Name}, _) when is_atom(Name) -> Name;
reduce(text, [_ | _] = Text, _) ->
    try chardata_prefix(Text, limit(text) div 4) of
        Prefix -> try_format(unicode, characters_to_binary, Prefix)
    catch error:function_clause -> '' end; % not chardata
reduce(text, [], _) -> [];
reduce(Kind, Value, Budget) when Kind =:= system_time; Kind =:= monotonic_time -> reduce(text, Value, Budget);
reduce(headers, Values, Budget) -> [reduce(text, Value, Budget) || Value <- Values];
reduce(result, ok, _) -> ok;
reduce(result, {ok, _}, _) -> ok;
reduce(result, Tuple, _) when element(1, Tuple) =:= error, tuple_size(Tuple) >= 2 ->
    {error, class(element(2, Tuple), 8)};
reduce(result, error, _) -> error;
reduce(result, #{'__exception__' := true} = Reason, _) -> {error, class(Reason, 8)};
reduce(class, Value, _) -> class(Value, 8);
reduce(reason, #{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}, Budget) ->
    reduce(reason, Reason, Budget); % Phoenix wraps what a controller raises
reduce(reason, #{'__exception__' := true, '__struct__' := Name, message := Text}, _) when is_binary(Text) ->
    {Name, copy_text(Text)};
reduce(reason, #{'__exception__' := true, '__struct__' := Name} = Value, _) ->
    {Name, format_if_small('Elixir.Exception', message, Value)};
reduce(reason, Text, _) when is_binary(Text) -> {'', copy_text(Text)};
reduce(reason, Value, _) -> class(Value, 8);
reduce(numbers, Map, Budget) when map_size(Map) =< 64 ->
    reduce(raw, maps:filter(fun(_, Value) -> is_number(Value) end, Map), Budget);
reduce(keys, Map, Budget) when map_size(Map) =< 64 -> reduce(raw, maps:keys(Map), Budget);
reduce(samples, Map, Budget) when map_size(Map) =< 64 ->
    reduce(raw, maps:map(fun(_, Value) -> sample(Value) end, Map), Budget);
reduce(frames, Frames, _) when is_list(Frames) -> frames(Frames, 20);
reduce(_, _, _) -> ''.

%% Reduces a value to what a catalog draft needs: its type, and whether it repeats. Strings are hashed.
sample(Text) when is_binary(Text) -> list_to_binary([$#, integer_to_list(erlang:phash2(copy_text(Text)), 36)]);
sample({Outcome, _}) when Outcome =:= ok; Outcome =:= error -> {Outcome, ''};
sample(#{'__struct__' := Name}) when is_atom(Name) -> Name;
sample(Map) when is_map(Map) -> #{};
sample([First | _]) -> [sample(First)];
sample(Tuple) when tuple_size(Tuple) =< 8 -> list_to_tuple([scalar(Element) || Element <- tuple_to_list(Tuple)]);
sample(Tuple) when is_tuple(Tuple) -> {};
sample([]) -> [];
sample(Value) -> scalar(Value).

%% Omits any value that could contain a string.
scalar(Value) when is_number(Value); is_atom(Value); is_pid(Value); is_reference(Value); is_port(Value) -> Value;
scalar(_) -> ''.

%% Subtracts a term's estimated size from a byte budget. Stops early, with a negative result, if it doesn't fit.
subtract_size(_, Budget) when Budget < 0 -> Budget;
subtract_size([Head | Tail], Budget) when is_integer(Head), Head >= 0, Head < 1 bsl 58 ->
    subtract_size(Tail, Budget - 16);
subtract_size([Head | Tail], Budget) -> subtract_size(Tail, subtract_size(Head, Budget - 16));
subtract_size(Term, Budget) when is_bitstring(Term) -> Budget - 16 - byte_size(Term);
subtract_size(Term, Budget) when is_tuple(Term), 16 * tuple_size(Term) =< Budget ->
    subtract_size(tuple_to_list(Term), Budget);
subtract_size(Term, Budget) when is_map(Term), 32 * map_size(Term) =< Budget ->
    subtract_size(maps:to_list(Term), Budget);
subtract_size(Term, Budget) when is_function(Term) ->
    subtract_size(element(2, erlang:fun_info(Term, env)), Budget - 64);
subtract_size(Term, Budget) when is_integer(Term), Term < 1 bsl 1024, Term > -(1 bsl 1024) -> Budget;
subtract_size(Term, _) when is_tuple(Term); is_map(Term); is_integer(Term) -> -1;
subtract_size(_, Budget) -> Budget.

%% Truncates a binary, and copies a sub-binary that would otherwise keep a much larger binary in memory.
copy_text(Text) when byte_size(Text) > 2048 -> binary:copy(binary:part(Text, 0, limit(text)));
copy_text(Text) ->
    case binary:referenced_byte_size(Text) > 2 * byte_size(Text) + 64 of
        true -> binary:copy(Text);
        false -> Text
    end.

%% Returns a prefix of chardata. Every element, including a nested list, uses up some of the budget. The first
%% clause is a fast path for flat charlists.
chardata_prefix([Character | Tail], Budget) when is_integer(Character), Budget > 0 ->
    [Character | chardata_prefix(Tail, Budget - 1)];
chardata_prefix(Text, Budget) -> chardata_prefix(Text, [], Budget, []).

%% `Tails` is a stack of the tails of the enclosing lists.
chardata_prefix([Character | Tail], Tails, Budget, Acc) when is_integer(Character), Budget > 0 ->
    chardata_prefix(Tail, Tails, Budget - 1, [Character | Acc]);
chardata_prefix([Text | Tail], Tails, Budget, Acc) when is_binary(Text), Budget > 0 ->
    chardata_prefix(Tail, Tails, Budget - 1 - byte_size(Text), [binary:part(Text, 0, min(byte_size(Text), Budget)) | Acc]);
chardata_prefix([List | Tail], Tails, Budget, Acc) when is_list(List), Budget > 0 ->
    chardata_prefix(List, [Tail | Tails], Budget - 1, Acc);
chardata_prefix(Text, Tails, Budget, Acc) when is_binary(Text), Budget > 0 ->
    chardata_prefix([Text], Tails, Budget, Acc);
chardata_prefix([], [Tail | Tails], Budget, Acc) -> chardata_prefix(Tail, Tails, Budget, Acc);
chardata_prefix(Rest, _, Budget, Acc) when Rest =:= []; Budget =< 0 -> lists:reverse(Acc).

%% Converts a value to a string with one of the application's functions, unless the value is large.
format_if_small(Module, Function, Value) ->
    case subtract_size(Value, 2 * limit(text)) of
        Remaining when Remaining >= 0 -> try_format(Module, Function, Value);
        _ -> ''
    end.

%% Returns '' if the conversion fails, because telemetry would detach a handler that crashes.
try_format(Module, Function, Value) ->
    try Module:Function(Value) of
        Text when is_binary(Text) -> copy_text(Text);
        {incomplete, Text, _} -> copy_text(Text); % truncated in the middle of a character
        _ -> ''
    catch _:_ -> '' end.

class(#{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}, Limit) when Limit > 0 ->
    class(Reason, Limit - 1);
class(#{'__exception__' := true, '__struct__' := Name}, _) when is_atom(Name) -> {Name, ''};
class(Value, _) when is_atom(Value) -> Value;
class(Value, Limit) when is_tuple(Value), tuple_size(Value) > 0, Limit > 0 -> class(element(1, Value), Limit - 1);
class(_, _) -> ''.

%% A frame may contain the arguments instead of the arity. Only their count is sent.
frames([{Module, Function, Arity, Location} | Rest], Limit) when Limit > 0, is_atom(Module), is_atom(Function) ->
    ArgumentCount = if is_integer(Arity) -> Arity band 255; true -> count_arguments(Arity, 0) end,
    [{Module, Function, ArgumentCount, line(Location, 8)} | frames(Rest, Limit - 1)];
frames(_, _) -> [].

count_arguments([_ | Rest], Count) when Count < 255 -> count_arguments(Rest, Count + 1);
count_arguments(_, Count) -> Count.

line([{line, Line} | _], _) when is_integer(Line) -> Line band 16#FFFFFFF;
line([_ | Rest], Limit) when Limit > 0 -> line(Rest, Limit - 1);
line(_, _) -> 0.

%% -- Metrics handler (runs in application processes) -----------------------------------------------------------

%% The plan lists each event's groups, which are metrics that share tags and filters. A group has one row per
%% combination of tag values, consisting of the key, the modification time and the metrics' cells.
count(Event, Measurements, Metadata, {Plan, Table, _}) ->
    #{Event := {Step, Groups}} = persistent_term:get(Plan),
    try
        StartValues = track_span(Step, Plan, Metadata),
        [record_group(Group, Measurements, Metadata, StartValues, Table) || Group <- Groups]
    catch _:_ -> true = is_integer(ets:info(Table, size)) end. % crash, and so detach, if the table is gone

%% An end event may omit metadata of its start event, so the tag values are saved in the process dictionary.
%% Each entry names its plan, because the handlers of several observers may save different fields of one span.
track_span({start, Span, Fields}, Plan, Metadata) ->
    {_, Values} = extract(Fields, Metadata, limit(event), []),
    put(heliograph, lists:sublist([{{Plan, Span}, context(Metadata), lists:reverse(Values)} | open_spans()], 16)),
    [];
track_span({stop, Span}, Plan, Metadata) ->
    {Values, Others} = pop_span({Plan, Span}, context(Metadata), open_spans()),
    put(heliograph, Others),
    Values;
track_span('', _, _) -> [].

open_spans() -> case get(heliograph) of undefined -> []; Spans -> Spans end.

context(#{telemetry_span_context := Context}) -> Context;
context(_) -> ''.

pop_span(Span, Context, [{Span, StartContext, Values} | Rest]) when Context =:= StartContext; Context =:= '' ->
    {Values, Rest};
pop_span(Span, Context, [Other | Rest]) ->
    {Values, Others} = pop_span(Span, Context, Rest),
    {Values, [Other | Others]};
pop_span(_, _, []) -> {[], []}.

record_group({GroupId, Tags, Filters, Inverted, Metrics, EmptyRow, MaxRows}, Measurements, Metadata, StartValues, Table) ->
    case matches(Filters, Metadata, StartValues) =/= Inverted andalso updates(Metrics, Measurements) of
        [_ | _] = Updates ->
            Key = [GroupId | [tag(Field, StartIndex, Metadata, StartValues) || {Field, StartIndex} <- Tags]],
            update_row(Table, Key, [set(2, erlang:monotonic_time(millisecond)) | Updates], EmptyRow, MaxRows);
        _ -> none
    end.

matches([{Field, StartIndex, Values} | Rest], Metadata, StartValues) ->
    lists:member(tag(Field, StartIndex, Metadata, StartValues), Values) andalso matches(Rest, Metadata, StartValues);
matches([], _, _) -> true.

tag({text, Key, []}, _, Metadata, _) when is_binary(map_get(Key, Metadata)), byte_size(map_get(Key, Metadata)) =< 64 ->
    map_get(Key, Metadata); % fast path for short strings
tag(Field, StartIndex, Metadata, StartValues) ->
    case extract([Field], Metadata, 2 * limit(text), []) of
        {_, [Absent]} when StartIndex > 0, StartValues =/= [], Absent =:= '' orelse Absent =:= nil orelse Absent =:= undefined ->
            lists:nth(StartIndex, StartValues);
        {_, [Value]} -> Value
    end.

%% Returns the ets:update_counter operations that record the measurements in a row.
updates([{counter, Position, [], _, _} | Rest], Measurements) -> [{Position, 1} | updates(Rest, Measurements)];
updates([{Kind, Position, Path, FractionBits, Bounds} | Rest], Measurements) ->
    case to_fixed_point(find(Path, Measurements), FractionBits) of
        Value when not is_integer(Value); Value < 0, Kind =/= sum, Kind =/= last, Kind =/= counter ->
            updates(Rest, Measurements);
        _ when Kind =:= counter -> [{Position, 1} | updates(Rest, Measurements)];
        Value when Kind =:= last -> [{Position, 1}, set(Position + 1, Value) | updates(Rest, Measurements)];
        Value when Kind =:= sum; Kind =:= total -> [{Position, 1}, {Position + 1, Value} | updates(Rest, Measurements)];
        Value ->
            Bucket = bucket(Value, Bounds, 0, tuple_size(Bounds)),
            % Update the count, the sum, the minimum, the negated maximum and the bucket.
            [{Position, 1}, {Position + 1, Value}, {Position + 2, 0, Value, Value}, {Position + 3, 0, -Value, -Value},
             {Position + 4 + Bucket, 1} | updates(Rest, Measurements)]
    end;
updates([], _) -> [].

%% Converts a number to fixed point with `FractionBits` fractional bits. With 100 bits, realistic values are exact.
to_fixed_point(Value, 0) when is_integer(Value), Value < 1 bsl 63, Value > -(1 bsl 63) -> Value;
to_fixed_point(Value, FractionBits) when is_integer(Value), Value < 1 bsl 63, Value > -(1 bsl 63) ->
    Value bsl FractionBits;
to_fixed_point(Value, FractionBits) when is_float(Value), Value < 1.0e200, Value > -1.0e200 ->
    round(Value * (1 bsl FractionBits));
to_fixed_point(_, _) -> none.

%% An update_counter operation that sets a cell instead of incrementing it.
set(Position, Value) -> {Position, 0, -(1 bsl 2000), Value}.

%% Finds a value's bucket by binary search: the number of boundaries that are less than the value.
bucket(Value, Bounds, Low, High) when Low < High ->
    Middle = (Low + High) div 2,
    case element(Middle + 1, Bounds) < Value of
        true -> bucket(Value, Bounds, Middle + 1, High);
        false -> bucket(Value, Bounds, Low, Middle)
    end;
bucket(_, _, Low, _) -> Low.

update_row(Table, [GroupId | Tags] = Key, Updates, EmptyRow, MaxRows) ->
    try ets:update_counter(Table, Key, Updates)
    catch error:badarg ->
        RowCount = ets:update_counter(Table, {rows, GroupId}, {2, 1}, {{rows, GroupId}, 0}),
        RowKey = case RowCount =< MaxRows andalso ets:info(Table, memory) * erlang:system_info(wordsize) < limit(metrics) of
            true -> [GroupId | [if is_binary(Tag) -> binary:copy(Tag); true -> Tag end || Tag <- Tags]];
            false -> {beyond, GroupId}
        end,
        ets:update_counter(Table, RowKey, Updates, setelement(1, EmptyRow, RowKey))
    end.

%% -- The relay -------------------------------------------------------------------------------------------------

%% Starts a relay. `Events` is a list of {Event, {Route, Step, MeasurementFields, MetadataFields}}, where `Step` is 1
%% for the start of a span and -1 for its end. `Exporter` is '', or a label and whether the exporter must be the only
%% one. Also returns how many events earlier observers had not handled, and how many they had not exported.
start(Observer, Id, Name, Events, Credit, Exporter) ->
    Starter = self(),
    {Relay, Monitor} = spawn_monitor(fun() -> relay(Starter, Observer, Id, Name, Events, Credit, Exporter) end),
    receive
        {Relay, attached, Unhandled, Unexported} ->
            demonitor(Monitor, [flush]),
            {ok, Relay, Unhandled, Unexported};
        {'DOWN', Monitor, _, _, Reason} -> {error, Reason}
    end.

relay(Starter, Observer, Id, Name, Events, Granted, Exporter) ->
    process_flag(max_heap_size, #{size => limit(heap), kill => true, error_logger => false}),
    put(notes, []),
    put(monitored, 0),
    monitor_observer(Observer),
    Name =:= '' orelse whereis(Name) =:= undefined orelse exit(observed),
    Name =:= '' orelse register(Name, self()),
    RelayTable = ets:new(heliograph, []),
    ets:insert(RelayTable, {title, register_exporter(Exporter)}),
    Credit = atomics:new(4, []),
    atomics:put(Credit, ?EVENTS, Granted),
    atomics:put(Credit, ?BYTES, limit(queue)),
    Plan = plan(Events),
    #{left := Losses} = persistent_term:get(Plan),
    Handler = attach(fun heliograph_tap:event/4, Events, {Plan, Credit, self(), RelayTable}),
    {Unhandled, Unexported} = {atomics:exchange(Losses, 1, 0), atomics:exchange(Losses, 2, 0)},
    atomics:put(Credit, ?UNEXPORTED, Unhandled + Unexported), % until the observer has reported them
    Starter ! {self(), attached, Unhandled, Unexported},
    Unreported = loop(Observer, Id, Handler, Credit, 0, 0, 0),
    detach(Handler),
    % Credit is returned for each handled event, so the missing credit is for events in flight or dropped.
    atomics:add(Losses, 1, Granted - atomics:get(Credit, ?EVENTS) + Unreported),
    atomics:add(Losses, 2, atomics:get(Credit, ?UNEXPORTED)).

%% The registered name acts as a lock, so that only one of two exclusive exporters can start.
register_exporter('') -> '';
register_exporter({Label, Exclusive}) ->
    HasLock = try register(heliograph_exporter, self()) catch error:badarg -> false end,
    Exclusive =:= false orelse HasLock andalso exporters() =:= [] orelse exit(observed),
    Label.

%% Returns the relay and the label of each exporter that observes this node.
exporters() ->
    Handlers = tap_handlers(),
    lists:usort([{Relay, Label}
         || #{config := {_, _, Relay, RelayTable}} <- Handlers, Label <- label(RelayTable), Label =/= '']).

tap_handlers() -> try telemetry:list_handlers(?MARKER_EVENT) catch _:_ -> [] end.

label(RelayTable) -> try [ets:lookup_element(RelayTable, title, 2)] catch error:badarg -> [] end.

%% The plan is a persistent term, so handlers read it without copying. It is never erased, because that would
%% make the node scan all of its processes. The next observer with the same catalogs reuses it.
plan(Events) ->
    Plan = {heliograph, binary:decode_unsigned(erlang:md5(term_to_binary({?MODULE, Events}))) band (1 bsl 56 - 1)},
    persistent_term:get(Plan, none) =:= none
        andalso persistent_term:put(Plan, (maps:from_list(Events))#{left => atomics:new(2, [])}),
    Plan.

%% Attaches a handler and schedules the first `check`, which checks that it is still attached.
attach(Function, Events, Config) ->
    Handler = {{heliograph, self()}, [?MARKER_EVENT | [Event || {Event, _} <- Events]], Function, Config},
    case try_attach(Handler) of
        true -> erlang:send_after(?CHECK_INTERVAL_MS, self(), check), put(attached, erlang:system_time()), Handler;
        Reason -> exit(Reason)
    end.

try_attach({Id, Names, Function, Config}) ->
    try telemetry:attach_many(Id, Names, Function, Config) of
        ok -> true;
        {error, already_exists} -> true
    catch
        error:undef -> no_telemetry;
        _:_ -> telemetry_not_started
    end.

detach({Id, _, _, _}) -> catch telemetry:detach(Id);
detach(stopped) -> ok.

%% A restart of telemetry or its table removes all handlers, so reattach this one if necessary. Returns the period
%% during which it may have been detached, or [] if it wasn't. The period's end is '' while reattaching fails.
check_attached({Id, _, _, _} = Handler) ->
    erlang:send_after(?CHECK_INTERVAL_MS, self(), check),
    Now = erlang:system_time(),
    Matches = [Id || #{id := HandlerId} <- tap_handlers(), HandlerId =:= Id],
    case Matches =/= [] orelse try_attach(Handler) of
        true when Matches =/= [] -> put(attached, Now), [];
        true -> [{unseen, put(attached, Now), Now}];
        _ -> [{unseen, get(attached), ''}]
    end;
check_attached(stopped) -> [].

%% `InFlight` is the number of unacknowledged bytes, `Lost` the number of dropped events, and `Reported` the number of
%% drops that the observer knows about. Drops are sent as totals, because a busy connection may reject a message.
%% When the observer disconnects, returns the number of drops that it wasn't told about.
loop(Observer, Id, Handler, Credit, InFlight, Lost, Reported) ->
    receive
        {event, _, _, _, _, _} = Event ->
            Deadline = erlang:monotonic_time(millisecond) + ?BATCH_DELAY_MS,
            {Events, Size, Oversized} = batch(Event, Credit, limit(in_flight) - InFlight, Deadline, [], 0, 0),
            Refused = Oversized + atomics:exchange(Credit, ?OVER_BUDGET, 0),
            Drops = total_drops(Credit, Lost + Refused),
            case send(Observer, Id, Drops, Events) of
                ok ->
                    loop(Observer, Id, Handler, Credit, InFlight + Size, Lost + Refused + grant(Credit, Refused), Drops);
                _ ->
                    Unsent = Refused + length(Events),
                    loop(Observer, Id, Handler, Credit, InFlight, Lost + Unsent + grant(Credit, Unsent), Reported)
            end;
        {credit, Count, Bytes, Unexported} ->
            atomics:put(Credit, ?UNEXPORTED, Unexported),
            NewLost = Lost + grant(Credit, Count),
            loop(Observer, Id, Handler, Credit, InFlight - Bytes, NewLost,
                 report_drops(Observer, Id, total_drops(Credit, NewLost), Reported));
        {'DOWN', _, _, Observer, _} -> Lost - Reported;
        {nodedown, _} -> Lost - Reported;
        {'DOWN', _, _, Pid, Reason} ->
            put(monitored, get(monitored) - 1),
            send_notes(Observer, Id, Reported, [{ended, name(Pid), erlang:system_time(), class(Reason, 8)}
                 || erase(Pid) =/= undefined]),
            loop(Observer, Id, Handler, Credit, InFlight, Lost, Reported);
        check ->
            send_notes(Observer, Id, Reported, check_attached(Handler)),
            Refused = atomics:exchange(Credit, ?OVER_BUDGET, 0),
            NewLost = Lost + Refused + grant(Credit, Refused),
            % An empty batch prompts the observer to report its export progress.
            atomics:get(Credit, ?UNEXPORTED) =:= 0 orelse send(Observer, Id, Reported, []),
            garbage_collect(), % release the memory used by a burst
            loop(Observer, Id, Handler, Credit, InFlight, NewLost,
                 report_drops(Observer, Id, total_drops(Credit, NewLost), Reported));
        stop -> detach(Handler), self() ! stopped, loop(Observer, Id, stopped, Credit, InFlight, Lost, Reported);
        stopped -> send(Observer, Id, total_drops(Credit, Lost), stopped), exit(normal); % after all queued events
        _ -> loop(Observer, Id, Handler, Credit, InFlight, Lost, Reported)
    end.

%% Grants credit for `Count` events, and returns how many events were dropped since the credit ran out.
grant(Credit, Count) ->
    Remaining = atomics:get(Credit, ?EVENTS),
    case atomics:compare_exchange(Credit, ?EVENTS, Remaining, max(Remaining, 0) + Count) of
        ok -> max(-Remaining, 0);
        _ -> grant(Credit, Count)
    end.

total_drops(Credit, Lost) -> Lost + max(-atomics:get(Credit, ?EVENTS), 0).

report_drops(_, _, Reported, Reported) -> Reported;
report_drops(Observer, Id, Drops, Reported) ->
    case send(Observer, Id, Drops, []) of
        ok -> Drops;
        _ -> Reported
    end.

%% Sends notices other than events. Those that the connection rejects are retried with the next call.
send_notes(Observer, Id, Reported, NewNotes) ->
    Notes = get(notes) ++ NewNotes,
    put(notes, case Notes =:= [] orelse send(Observer, Id, Reported, {notes, Notes}) of
        true -> [];
        ok -> [];
        _ -> [Note || Note <- Notes, element(3, Note) =/= '']
    end).

%% Batches events until the message is full or the batching delay has passed.
batch({event, Route, Step, Pids, Cost, Values}, Credit, Budget, Deadline, Events, Size, Refused) ->
    atomics:add(Credit, ?BYTES, Cost),
    track_process(Step, hd(Pids)),
    Event = term_to_binary({Route, names(Pids), lists:reverse(Values)}),
    NewSize = Size + byte_size(Event),
    Full = NewSize >= limit(message),
    if
        NewSize > Budget -> batch_next(Credit, Budget, Deadline, Events, Size, Refused + 1);
        Full -> {lists:reverse(Events, [Event]), NewSize, Refused};
        true -> batch_next(Credit, Budget, Deadline, [Event | Events], NewSize, Refused)
    end.

batch_next(Credit, Budget, Deadline, Events, Size, Refused) ->
    receive {event, _, _, _, _, _} = Event -> batch(Event, Credit, Budget, Deadline, Events, Size, Refused)
    after max(0, Deadline - erlang:monotonic_time(millisecond)) -> {lists:reverse(Events), Size, Refused} end.

names([Pid]) -> name(Pid);
names(Pids) -> [name(Pid) || Pid <- Pids].

name(Pid) -> list_to_binary(pid_to_list(Pid)).

%% Monitors a process while it has open spans, because they will never end if it exits.
track_process(0, _) -> none;
track_process(Step, Pid) ->
    case {get(Pid), get(monitored)} of
        {undefined, Monitored} when Step =:= 1, Monitored < ?MAX_MONITORED ->
            put(monitored, Monitored + 1),
            put(Pid, {monitor(process, Pid), 1});
        {undefined, _} -> none;
        {{Monitor, Open}, Monitored} when Open + Step =:= 0 ->
            demonitor(Monitor, [flush]),
            put(monitored, Monitored - 1),
            erase(Pid);
        {{Monitor, Open}, _} -> put(Pid, {Monitor, Open + Step})
    end.

monitor_observer(Observer) when is_pid(Observer) -> monitor(process, Observer);
monitor_observer({Node, _}) -> partisan:monitor_node(Node, true).

send(Observer, Id, Drops, Events) -> send(Observer, Id, Drops, Events, [nosuspend, noconnect]).

send(Observer, Id, Drops, Events, Options) when is_pid(Observer) ->
    erlang:send(Observer, {heliograph, Id, Drops, Events}, Options);
send({Node, Name}, Id, Drops, Events, _) ->
    partisan:forward_message(Node, Name, {heliograph, Id, Drops, Events}, #{}).

%% -- The keeper ------------------------------------------------------------------------------------------------

%% Starts a keeper, or reuses that of an earlier observer, and returns its registered name. Send it
%% `{counts, Observer, Id, Since}` to request the rows that have changed since a given time.
counting(Events) ->
    {_, Digest} = Plan = plan(Events),
    Name = list_to_atom("heliograph_" ++ integer_to_list(Digest, 36)),
    Starter = self(),
    {Keeper, Monitor} = spawn_monitor(fun() ->
        whereis(Name) =:= undefined andalso (catch register(Name, self())) =:= true
            andalso keeper(Starter, Plan, Events)
    end),
    receive
        {Keeper, counting} -> demonitor(Monitor, [flush]);
        {'DOWN', Monitor, _, _, _} -> ok
    end,
    Name.

keeper(Starter, Plan, Events) ->
    Table = ets:new(heliograph, [public, {write_concurrency, true}]),
    Handler = attach(fun heliograph_tap:count/4, Events, {Plan, Table, self()}),
    % Keepers for other catalogs are probably obsolete if no observer has polled them recently.
    [Keeper ! unneeded
         || #{config := {_, _, Keeper}, id := {heliograph, Keeper}} <- telemetry:list_handlers(?MARKER_EVENT), Keeper =/= self()],
    monitor(process, telemetry_handler_table),
    Starter ! {self(), counting},
    keeper_loop(Handler, Table, erlang:system_time(), erlang:monotonic_time(second)).

keeper_loop(Handler, Table, StartedAt, PolledAt) ->
    receive Message ->
        Now = erlang:monotonic_time(second),
        case Message of
            {counts, _, _, _} ->
                put(last_request, Message),
                send_changes(Table, StartedAt, Message),
                keeper_loop(Handler, Table, StartedAt, Now);
            {'DOWN', _, _, _, _} -> % telemetry has stopped and the node may be next, so push the final counts
                catch send_changes(Table, StartedAt, get(last_request)),
                keeper_loop(Handler, Table, StartedAt, PolledAt);
            {exported, Rows} -> % a delta exporter's checkpoint, from which the next exporter continues
                ets:insert(Table, Rows),
                keeper_loop(Handler, Table, StartedAt, PolledAt);
            check when Now - PolledAt < ?RETENTION_S ->
                check_attached(Handler) =:= [] orelse monitor(process, telemetry_handler_table),
                keeper_loop(Handler, Table, StartedAt, PolledAt);
            unneeded when Now - PolledAt < ?RETENTION_S div 10 -> keeper_loop(Handler, Table, StartedAt, PolledAt);
            _ when Message =:= check; Message =:= unneeded ->
                detach(Handler),
                timer:sleep(?CHECK_INTERVAL_MS); % let handlers finish
            _ -> keeper_loop(Handler, Table, StartedAt, PolledAt)
        end
    end.

%% Sends the rows that have changed since a given time.
send_changes(_, _, undefined) -> ok;
send_changes(Table, StartedAt, {counts, Observer, Id, Since}) ->
    Until = erlang:monotonic_time(millisecond),
    send_pages(ets:select(Table, [{'$1', [{'>=', {element, 2, '$1'}, Since}], ['$1']}], 200), Observer, Id),
    send(Observer, Id, 0, {counted, StartedAt, Until}, [noconnect]).

send_pages({Rows, Continuation}, Observer, Id) ->
    send(Observer, Id, 0, Rows, [noconnect]),
    send_pages(ets:select(Continuation), Observer, Id);
send_pages('$end_of_table', _, _) -> ok.

%% -- Other calls from the observer -----------------------------------------------------------------------------

%% Detaches the handlers of relays that were killed.
sweep() ->
    [telemetry:detach(Id)
         || #{id := {heliograph, Relay} = Id} <- telemetry:list_handlers([]), not is_process_alive(Relay)].

%% Returns the processes that have exited. Pids are encoded as binaries, as in events.
dead(Pids) -> [Pid || Pid <- Pids, not is_process_alive(list_to_pid(binary_to_list(Pid)))].

%% Returns the event of each of the application's handlers. Their configs may contain secrets, so they stay here.
handled() -> [Event || #{id := Id, event_name := Event} <- telemetry:list_handlers([]), not is_tap_handler(Id)].

is_tap_handler({heliograph, Pid}) -> is_pid(Pid);
is_tap_handler(_) -> false.

%% Counts the events emitted during `DurationMs` milliseconds, by name. Call tracing also finds events that have no
%% handler. The tracer's heap is limited, and it doesn't start if another tracer is active.
seen(DurationMs) ->
    Function = {telemetry, execute, 3},
    code:ensure_loaded(telemetry),
    case erlang:trace_info(Function, traced) of
        {traced, false} ->
            {_, Monitor} = spawn_monitor(fun() -> trace(Function, DurationMs) end),
            Reason = receive {'DOWN', Monitor, _, _, ExitReason} -> ExitReason end,
            erlang:trace_pattern(Function, false, [local]),
            Reason;
        {traced, _} -> untraceable
    end.

trace(Function, DurationMs) ->
    process_flag(max_heap_size, #{size => 2000000, kill => true, error_logger => false}),
    erlang:trace(all, true, [call, arity]),
    erlang:trace_pattern(Function, [{['$1', '_', '_'], [], [{message, '$1'}]}], [local]),
    erlang:send_after(DurationMs, self(), sampling_done), % started last, because setting the pattern is slow on a busy node
    exit({seen, maps:to_list(count_calls(#{}, 100000))}).

count_calls(Counts, 0) -> Counts;
count_calls(Counts, Remaining) ->
    receive
        {trace, _, call, _, Event} ->
            count_calls(maps:update_with(Event, fun(N) -> N + 1 end, 1, Counts), Remaining - 1);
        sampling_done -> Counts
    end.

%% Returns the telemetry prefixes of the running Ecto repositories, which are application-specific.
prefixes() ->
    % Without Ecto, the call would search the whole code path, which takes seconds on a busy node.
    HasEcto = erlang:module_loaded('Elixir.Ecto.Repo') orelse lists:keymember(ecto, 1, application:which_applications()),
    try [Prefix || HasEcto, Repo <- 'Elixir.Ecto.Repo':all_running(), is_atom(Repo),
                   {telemetry_prefix, Prefix} <- Repo:config()]
    catch _:_ -> [] end.
