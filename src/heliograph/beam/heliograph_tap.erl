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
%% Some libraries skip or repeat a span's end event. Both handlers first balance such spans, by the same rules.
%% A killed process can't do that, so the relay reports its exit to the keeper, which counts its open request.
%%
%% Nodes load the precompiled `heliograph_tap.beam`. After any change to this file, rebuild it with:
%%   python -m tests.beam.compile_tap
%% Don't use binary pattern matching: Erlang/OTP 29 rejects the code that older compilers generate for it.
-module(heliograph_tap).
-export([event/4, start/6, count/4, counting/1, exporters/0, sweep/0, dead/1, prefixes/0, handled/0, seen/1]).
-export([gauge_events/0, read_gauges/2]).

%% Size limits for all values of an event, for one value and for one string.
-define(MAX_EVENT_BYTES, 16384).
-define(MAX_VALUE_BYTES, 8192).
-define(MAX_TEXT_BYTES, 2048).
%% Size limits for one message to the observer, for all unacknowledged messages and for the relay's mailbox.
-define(MAX_MESSAGE_BYTES, 32768).
-define(MAX_IN_FLIGHT_BYTES, 262144).
-define(MAX_QUEUE_BYTES, 2097152).
-define(MAX_METRICS_TABLE_BYTES, 8388608).
-define(MAX_RELAY_HEAP_WORDS, 2097152).
-define(MAX_TRACER_HEAP_WORDS, 2000000).
%% What a queued event costs in addition to its values.
-define(EVENT_OVERHEAD_BYTES, 256).

%% Limits on how much of a term a handler inspects.
-define(MAX_CALLERS, 4).
-define(MAX_HEADERS, 128).
-define(MAX_MAP_KEYS, 64).
-define(MAX_FRAMES, 20).
-define(MAX_REASON_DEPTH, 8).
-define(MAX_WORD_BYTES, 64).
%% The maximum number of spans per process whose start tags are saved for metrics, or that a handler balances.
-define(MAX_SAVED_SPANS, 16).
%% The maximum number of handlers whose balanced spans a process saves. Each observer has two handlers.
-define(MAX_BALANCING_HANDLERS, 16).
%% The maximum number of events that `seen` counts.
-define(MAX_TRACED_CALLS, 100000).

%% Stands for a value that is missing or too large to send.
-define(ABSENT, '').

%% Indexes into a relay's atomics: the event credit, the number of events that the observer would lose if it
%% were killed, the byte credit, and the number of events dropped for lack of byte credit.
-define(EVENTS, 1).
-define(UNEXPORTED, 2).
-define(BYTES, 3).
-define(OVER_BUDGET, 4).

%% Indexes into a plan's atomics, in which a relay leaves its losses for the next observer.
-define(LEFT_UNHANDLED, 1).
-define(LEFT_UNEXPORTED, 2).

%% The position of the modification time in a row of the metrics table.
-define(MODIFIED_AT, 2).
-define(ROWS_PER_MESSAGE, 200).
%% The modification time of a row that describes an open span. It is too early for any observer to fetch.
-define(OPEN_SPAN, -(1 bsl 63)).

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

%% The events of polled gauges.
-define(MEMBERS_EVENT, [partisan, membership, members]).
-define(REACHABILITY_EVENT, [partisan, membership, peer, reachability]).
-define(CONNECTIONS_EVENT, [partisan, connection, connections]).

%% The arguments of telemetry:attach_many, and the system time at which the handler was last known to be attached.
-record(handler, {id, events, function, config, attached_at}).

%% A span that a handler balances.
-record(span, {
    name,
    started_at,         % monotonic time
    state = open,       % `open`, {held, StopEvent, CausePath} or `ended`
    fields = [],        % {Path, Value} for each field that its end event inherits
    cause = ?ABSENT     % a result with the class of the error that occurred inside it
}).

-record(relay, {
    observer,           % a pid, or {Node, Name} for a member of a Partisan cluster
    id,                 % identifies this relay in messages to the observer
    handler,            % a #handler{}, or `stopped`
    credit,             % the atomics that the relay shares with its handler
    in_flight = 0,      % bytes that the observer hasn't acknowledged
    lost = 0,           % dropped events, except those that a negative event credit still counts
    reported = 0,       % dropped events that the observer knows about
    unsent_notes = []
}).

-record(batch, {
    deadline,           % monotonic time in milliseconds
    max_size,           % bytes that may be sent without exceeding MAX_IN_FLIGHT_BYTES
    events = [],        % encoded events, newest first
    size = 0,           % their total size in bytes
    rejected = 0        % events that didn't fit
}).

-record(keeper, {
    handler,
    table,
    started_at,         % system time
    polled_at,          % monotonic time in seconds
    last_request        % the latest `counts` message, or `undefined`
}).

%% -- Event handler (runs in application processes) -------------------------------------------------------------

%% Tap modules of other heliograph versions read the config's last two elements, so its shape must not change.
event(Event, Measurements, Metadata, {Plan, _, Relay, _} = Config) ->
    case persistent_term:get(Plan) of
        #{Event := {balanced, _, _}} = Instructions ->
            handle_balanced({Event, Measurements, Metadata}, Instructions, Relay, fun forward/4, Config);
        #{Event := Instruction} ->
            forward(Instruction, Measurements, Metadata, Config)
    end.

forward({Route, Step, MeasurementFields, MetadataFields}, Measurements, Metadata, {_, Credit, Relay, RelayTable}) ->
    case atomics:sub_get(Credit, ?EVENTS, 1) of
        Remaining when Remaining >= 0 ->
            case atomics:get(Credit, ?BYTES) > 0 of
                true ->
                    {Budget, MeasurementValues} = extract(MeasurementFields, Measurements, ?MAX_EVENT_BYTES, []),
                    {Unused, Values} = extract(MetadataFields, Metadata, Budget, MeasurementValues),
                    Size = ?EVENT_OVERHEAD_BYTES + ?MAX_EVENT_BYTES - Unused,
                    atomics:sub(Credit, ?BYTES, Size),
                    Pids = [self() | callers(get('$callers'), ?MAX_CALLERS)],
                    Relay ! {event, Route, Step, Pids, Size, Values};
                false ->
                    atomics:add(Credit, ?OVER_BUDGET, 1)
            end;
        Dropped ->
            % A negative credit counts the drops until `grant` resets it. Every 64th drop crashes the handler if the
            % relay has exited, which deletes its table. Calling is_process_alive on the relay could block.
            true = Dropped band 63 =/= 0 orelse ets:member(RelayTable, title)
    end.

%% The callers of an Elixir task, nearest first.
callers([Pid | Rest], Limit) when is_pid(Pid), Limit > 0 -> [Pid | callers(Rest, Limit - 1)];
callers(_, _) -> [].

%% Extracts fields, each described by {Kind, Key, Path}. A value that exceeds the byte budget `Budget` is
%% absent. Returns the remaining budget, and the values prepended to `Acc`.
%% The first clauses handle the most common values inline, because the instruction cache is usually cold when
%% an event arrives, and fetching code then takes longer than running it.
extract([{Kind, Key, Path} | Rest], Map, Budget, Acc) ->
    case Map of
        #{Key := Value} when
            Path =:= [], is_integer(Value), Value >= 0, Value < 1 bsl 64, Kind =:= text orelse Kind =:= system_time
        ->
            extract(Rest, Map, Budget, [Value | Acc]);
        #{Key := Value} when Path =:= [], is_reference(Value), Kind =:= raw ->
            extract(Rest, Map, Budget, [Value | Acc]);
        #{Key := Value} when Path =:= [] ->
            add_value(Kind, Value, Rest, Map, Budget, Acc);
        #{Key := Value} ->
            add_value(Kind, find(Path, Value), Rest, Map, Budget, Acc);

        % The node's clock supplies the times that the emitter omits.
        #{} when Kind =:= system_time ->
            extract(Rest, Map, Budget, [erlang:system_time() | Acc]);
        #{} when Kind =:= monotonic_time ->
            extract(Rest, Map, Budget, [erlang:monotonic_time() | Acc]);

        % For headers, `Path` lists their names. Plug and Phoenix have a `conn`, and Cowboy has a `req`.
        #{conn := #{req_headers := Headers}} when Kind =:= headers ->
            add_value(Kind, [lookup(Name, Headers, ?MAX_HEADERS) || Name <- Path], Rest, Map, Budget, Acc);
        #{req := #{headers := Headers}} when Kind =:= headers ->
            add_value(Kind, [find([Name], Headers) || Name <- Path], Rest, Map, Budget, Acc);

        % These kinds summarize the whole map of an undeclared event.
        #{} when Kind =:= numbers; Kind =:= keys; Kind =:= samples ->
            add_value(Kind, Map, Rest, Map, Budget, Acc);
        #{} ->
            extract(Rest, Map, Budget, [?ABSENT | Acc])
    end;
extract([], _, Budget, Acc) -> {Budget, Acc}.

%% Adds a value to `Acc` if its reduced form fits into the budget, and continues with the fields in `Rest`.
add_value(Kind, Value, Rest, Map, Budget, Acc) ->
    Reduced = reduce(Kind, Value, Budget),
    Size = if
        is_binary(Reduced) -> 16 + byte_size(Reduced);
        is_tuple(Reduced); is_list(Reduced) -> erlang:external_size(Reduced);
        true -> 0
    end,
    if
        Size =< Budget -> extract(Rest, Map, Budget - Size, [Reduced | Acc]);
        true -> extract(Rest, Map, Budget, [?ABSENT | Acc])
    end.

find([Key | Rest], Map) when is_map_key(Key, Map) -> find(Rest, map_get(Key, Map));
find([], Value) -> Value;
find(Path, {ok, #{} = Map}) -> find(Path, Map);
find(_, _) -> ?ABSENT.

%% Searches the start of a list of pairs.
lookup(Name, [{Name, Value} | _], _) -> Value;
lookup(Name, [_ | Rest], Limit) when Limit > 0 -> lookup(Name, Rest, Limit - 1);
lookup(_, _, _) -> ?ABSENT.

%% Reduces a value to the small form that is sent. An oversized value is omitted, but a result keeps its outcome.
reduce(Kind, Value, _) when is_integer(Value), Value >= 0, Value < 1 bsl 58, Kind =:= text orelse Kind =:= raw ->
    Value;

%% `raw`: any term, encoded unless it is a scalar.
reduce(raw, Value, _) when is_reference(Value); is_atom(Value); is_float(Value) ->
    Value;
reduce(raw, Value, Budget) when not is_function(Value) ->
    case subtract_size(Value, min(Budget, ?MAX_VALUE_BYTES)) of
        Remaining when Remaining >= 0 -> term_to_binary(Value); % a copy, so sub-binaries don't retain their parents
        _ -> reduce(result, Value, Budget)
    end;

%% `text`: a scalar or a string. A struct without a useful string form is reduced to its name.
reduce(text, Value, _) when is_binary(Value) ->
    copy_text(Value);
reduce(text, Value, _) when is_atom(Value); is_float(Value); is_pid(Value); is_reference(Value); is_port(Value) ->
    Value;
reduce(text, Value, _) when is_integer(Value), Value < 1 bsl 1024, Value > -(1 bsl 1024) ->
    Value;
reduce(text, #{'__struct__' := Name} = Struct, _) when
    Name =:= 'Elixir.DateTime'; Name =:= 'Elixir.NaiveDateTime'; Name =:= 'Elixir.Date'; Name =:= 'Elixir.Time';
    Name =:= 'Elixir.Decimal'; Name =:= 'Elixir.URI'; Name =:= 'Elixir.Version'
->
    format_if_small('Elixir.String.Chars', to_string, Struct);
reduce(text, #{'__struct__' := Name}, _) when is_atom(Name) ->
    Name;
reduce(text, [_ | _] = Text, _) ->
    try chardata_prefix(Text, ?MAX_TEXT_BYTES div 4) of % a character takes up to four bytes
        Prefix -> try_format(unicode, characters_to_binary, Prefix)
    catch
        error:function_clause -> ?ABSENT % not chardata
    end;
reduce(text, [], _) ->
    [];
reduce(Kind, Value, Budget) when Kind =:= system_time; Kind =:= monotonic_time ->
    reduce(text, Value, Budget);
reduce(headers, Values, Budget) ->
    [reduce(text, Value, Budget) || Value <- Values];

%% `atom` and `integer`: a value of any other type is absent.
reduce(atom, Value, _) when is_atom(Value) ->
    Value;
reduce(integer, Value, Budget) when is_integer(Value) ->
    reduce(text, Value, Budget);

%% `result`: only the outcome, and the type of an error. A `redacted_result` never contains a string.
reduce(result, ok, _) ->
    ok;
reduce(result, {ok, _}, _) ->
    ok;
reduce(result, Tuple, _) when element(1, Tuple) =:= error, tuple_size(Tuple) >= 2 ->
    {error, error_type(element(2, Tuple), ?MAX_REASON_DEPTH)};
reduce(result, error, _) ->
    error;
reduce(result, #{'__exception__' := true} = Reason, _) ->
    {error, class(Reason, ?MAX_REASON_DEPTH)};
reduce(redacted_result, Value, Budget) ->
    case reduce(result, Value, Budget) of
        {error, Word} when is_binary(Word) -> {error, ?ABSENT};
        Result -> Result
    end;

%% `class` and `reason`: an exception, without and with its message.
reduce(class, Value, _) ->
    class(Value, ?MAX_REASON_DEPTH);
reduce(reason, #{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}, Budget) ->
    reduce(reason, Reason, Budget); % Phoenix wraps what a controller raises
reduce(reason, #{'__exception__' := true, '__struct__' := Name, message := Text}, _) when is_binary(Text) ->
    {Name, copy_text(Text)};
reduce(reason, #{'__exception__' := true, '__struct__' := Name} = Value, _) ->
    {Name, format_if_small('Elixir.Exception', message, Value)};
reduce(reason, Text, _) when is_binary(Text) ->
    {?ABSENT, copy_text(Text)};
reduce(reason, Value, _) ->
    class(Value, ?MAX_REASON_DEPTH);

%% `numbers`, `keys` and `samples`: the measurements or metadata of an undeclared event.
reduce(numbers, Map, Budget) when map_size(Map) =< ?MAX_MAP_KEYS ->
    reduce(raw, maps:filter(fun(_, Value) -> is_number(Value) end, Map), Budget);
reduce(keys, Map, Budget) when map_size(Map) =< ?MAX_MAP_KEYS ->
    reduce(raw, maps:keys(Map), Budget);
reduce(samples, Map, Budget) when map_size(Map) =< ?MAX_MAP_KEYS ->
    reduce(raw, maps:map(fun(_, Value) -> sample(Value) end, Map), Budget);

reduce(frames, Frames, _) when is_list(Frames) ->
    frames(Frames, ?MAX_FRAMES);
reduce(_, _, _) ->
    ?ABSENT.

%% Reduces a value to what a catalog draft needs: its type, and whether it repeats. Strings are hashed.
sample(Text) when is_binary(Text) -> list_to_binary([$#, integer_to_list(erlang:phash2(copy_text(Text)), 36)]);
sample({Outcome, _}) when Outcome =:= ok; Outcome =:= error -> {Outcome, ?ABSENT};
sample(#{'__struct__' := Name}) when is_atom(Name) -> Name;
sample(Map) when is_map(Map) -> #{};
sample([First | _]) -> [sample(First)];
sample(Tuple) when tuple_size(Tuple) =< 8 -> list_to_tuple([scalar(Element) || Element <- tuple_to_list(Tuple)]);
sample(Tuple) when is_tuple(Tuple) -> {};
sample([]) -> [];
sample(Value) -> scalar(Value).

%% Omits any value that could contain a string.
scalar(Value) when is_number(Value); is_atom(Value); is_pid(Value); is_reference(Value); is_port(Value) -> Value;
scalar(_) -> ?ABSENT.

%% Subtracts a term's estimated size from a byte budget. Stops early, with a negative result, if it doesn't fit.
%% A type that this module can't measure, such as a native record, may have any size, so it never fits.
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
subtract_size([], Budget) -> Budget;
subtract_size(Term, Budget) when is_atom(Term); is_float(Term); is_pid(Term); is_reference(Term); is_port(Term) ->
    Budget;
subtract_size(_, _) -> -1.

%% Truncates a binary, and copies a sub-binary that would otherwise keep a much larger binary in memory.
copy_text(Text) when byte_size(Text) > ?MAX_TEXT_BYTES ->
    binary:copy(binary:part(Text, 0, ?MAX_TEXT_BYTES));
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
    Remaining = Budget - 1 - byte_size(Text),
    Prefix = binary:part(Text, 0, min(byte_size(Text), Budget)),
    chardata_prefix(Tail, Tails, Remaining, [Prefix | Acc]);
chardata_prefix([List | Tail], Tails, Budget, Acc) when is_list(List), Budget > 0 ->
    chardata_prefix(List, [Tail | Tails], Budget - 1, Acc);
chardata_prefix(Text, Tails, Budget, Acc) when is_binary(Text), Budget > 0 ->
    chardata_prefix([Text], Tails, Budget, Acc);
chardata_prefix([], [Tail | Tails], Budget, Acc) -> chardata_prefix(Tail, Tails, Budget, Acc);
chardata_prefix(Rest, _, Budget, Acc) when Rest =:= []; Budget =< 0 -> lists:reverse(Acc).

%% Converts a value to a string with one of the application's functions, unless the value is large.
format_if_small(Module, Function, Value) ->
    case subtract_size(Value, 2 * ?MAX_TEXT_BYTES) of
        Remaining when Remaining >= 0 -> try_format(Module, Function, Value);
        _ -> ?ABSENT
    end.

%% The result is absent if the conversion fails, because telemetry would detach a handler that crashes.
try_format(Module, Function, Value) ->
    try Module:Function(Value) of
        Text when is_binary(Text) -> copy_text(Text);
        {incomplete, Text, _} -> copy_text(Text); % truncated in the middle of a character
        _ -> ?ABSENT
    catch
        _:_ -> ?ABSENT
    end.

%% Returns the class of an error: the name of an exception struct, or the atom that an Erlang reason starts with.
class(#{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}, Limit) when Limit > 0 ->
    class(Reason, Limit - 1);
class(#{'__exception__' := true, '__struct__' := Name}, _) when is_atom(Name) -> {Name, ?ABSENT};
class(Value, _) when is_atom(Value) -> Value;
class(Value, Limit) when is_tuple(Value), tuple_size(Value) > 0, Limit > 0 -> class(element(1, Value), Limit - 1);
class(_, _) -> ?ABSENT.

%% Like `class`, but a result's reason may also be a single word. Python's `error_type` has the same rule.
error_type(Text, _) when is_binary(Text), byte_size(Text) > 0, byte_size(Text) =< ?MAX_WORD_BYTES ->
    [First | Rest] = binary_to_list(Text),
    case is_word_start(First) andalso lists:all(fun is_word_part/1, Rest) of
        true -> binary:copy(Text);
        false -> ?ABSENT
    end;
error_type(Tuple, Limit) when tuple_size(Tuple) > 0, Limit > 0 -> error_type(element(1, Tuple), Limit - 1);
error_type(Reason, Limit) -> class(Reason, Limit).

is_word_start(Char) -> (Char >= $a andalso Char =< $z) orelse (Char >= $A andalso Char =< $Z) orelse Char =:= $_.

is_word_part(Char) -> is_word_start(Char) orelse lists:member(Char, "0123456789.-").

%% A frame may contain the arguments instead of the arity. Only their count is sent, and of the location, whose
%% `error_info` may also contain values, only the file and the line.
frames([{Module, Function, Arity, Location} | Rest], Limit) when Limit > 0, is_atom(Module), is_atom(Function) ->
    ArgumentCount = if
        is_integer(Arity) -> Arity band 255;
        true -> count_arguments(Arity, 0)
    end,
    File = reduce(text, lookup(file, Location, 8), ?MAX_TEXT_BYTES),
    Line = reduce(integer, lookup(line, Location, 8), ?MAX_TEXT_BYTES),
    [{Module, Function, ArgumentCount, File, Line} | frames(Rest, Limit - 1)];
frames(_, _) -> [].

count_arguments([_ | Rest], Count) when Count < 255 -> count_arguments(Rest, Count + 1);
count_arguments(_, Count) -> Count.

%% -- Balancing spans (runs in application processes) -----------------------------------------------------------

%% Applies an event's rules, and calls `Handle` for each resulting event that the handler has an instruction for.
%% The process dictionary has a list of spans, newest first, for each relay or keeper (`Owner`).
handle_balanced(Event, Instructions, Owner, Handle, Config) ->
    Saved = saved_list(heliograph_balanced),
    {Spans, Others} = case lists:keytake(Owner, 1, Saved) of
        {value, {_, OwnSpans}, Rest} -> {OwnSpans, Rest};
        false -> {[], lists:sublist(Saved, ?MAX_BALANCING_HANDLERS - 1)}
    end,
    {Events, NewSpans} = balance(Event, Spans, Instructions),
    put(heliograph_balanced, [{Owner, NewSpans} | Others]),
    [
        Handle(Instruction, Measurements, Metadata, Config)
     || {Name, Measurements, Metadata} <- Events,
        {balanced, _, Instruction} <- [map_get(Name, Instructions)],
        Instruction =/= ?ABSENT
    ].

%% Returns the events to handle in place of `Event`, and the updated spans.
balance({Name, _, _} = Event, Spans, Instructions) ->
    #{Name := {balanced, Rules, _}} = Instructions,
    apply_rules(Rules, Event, Spans, Instructions, []).

apply_rules([Rule | Rest], Event, Spans, Instructions, Acc) ->
    {Events, NewSpans} = apply_rule(Rule, Event, Spans, Instructions),
    apply_rules(Rest, Event, NewSpans, Instructions, Acc ++ Events);
apply_rules([], _, Spans, _, Acc) -> {Acc, Spans}.

%% `pass`: the event doesn't belong to a balanced span.
apply_rule(pass, Event, Spans, _) ->
    {[Event], Spans};

%% `open`: a span starts. An ended span of the same name was only saved to recognize a repeated end event.
apply_rule({open, Name}, Event, Spans, _) ->
    Others = [Span || Span <- Spans, Span#span.name =/= Name orelse Span#span.state =/= ended],
    Started = #span{name = Name, started_at = erlang:monotonic_time()},
    {[Event], lists:sublist([Started | Others], ?MAX_SAVED_SPANS)};

%% `release`: the inner span has ended, so a held stop event has nothing more to wait for.
apply_rule({release, Name}, _, Spans, _) ->
    case find_span(Name, Spans, []) of
        {Newer, #span{state = {held, Stop, CausePath}, cause = Cause}, Older} ->
            {[add_cause(CausePath, Cause, Stop)], Newer ++ [ended(Name) | Older]};
        _ ->
            {[], Spans}
    end;

%% `close`: a span ends. A repeated end event is dropped, but not one whose start preceded the observation.
apply_rule({close, Name, FailureRule}, Event, Spans, _) ->
    case find_span(Name, Spans, []) of
        {Newer, #span{state = open, fields = Fields} = Span, Older} ->
            {Events, Closed} = close_span(Span, put_fields(Fields, Event), FailureRule, Newer),
            {Events, Newer ++ [Closed | Older]};
        _ ->
            {[Event || not lists:keymember(Name, #span.name, Spans)], Spans}
    end;

%% `inherit`: the inner span's start supplies fields. `blame`: its exception, or an ending event, supplies a cause.
apply_rule({inherit, Name, Copies}, {_, _, Metadata}, Spans, _) ->
    {[], update_span(Name, #span.fields, copy_fields(Copies, Metadata), Spans)};
apply_rule({blame, Name}, {_, _, #{reason := Reason}}, Spans, _) ->
    Class = case class(Reason, ?MAX_REASON_DEPTH) of
        {Struct, _} -> #{'__exception__' => true, '__struct__' => Struct};
        Atom -> Atom
    end,
    {[], update_span(Name, #span.cause, {error, Class}, Spans)};
apply_rule({blame, _}, _, Spans, _) ->
    {[], Spans};

%% `finish`: if the span is still open, create its end event from this event.
apply_rule({finish, Name, Conditions, EndName, Copies, Constants}, {_, _, Metadata}, Spans, Instructions) ->
    IsMet = fun({Path, Values}) -> lists:member(find(Path, Metadata), Values) end,
    case lists:all(IsMet, Conditions) andalso find_span(Name, Spans, []) of
        {_, #span{state = open, started_at = StartedAt}, _} ->
            Measurements = #{duration => erlang:monotonic_time() - StartedAt},
            End = {EndName, Measurements, maps:remove(telemetry_span_context, Metadata)},
            balance(put_fields(copy_fields(Copies, Metadata) ++ Constants, End), Spans, Instructions);
        _ ->
            {[], Spans}
    end.

%% A stop event with an error status gets the cause. While the inner span is open, the cause may be yet to come, so
%% the event is held, with only its declared fields.
close_span(#span{name = Name}, Event, ?ABSENT, _) ->
    {[Event], ended(Name)};
close_span(#span{name = Name, cause = Cause} = Span, {StopName, Measurements, Metadata} = Stop, FailureRule, Newer) ->
    {StatusPath, MinStatus, CausePath, Inner, Paths} = FailureRule,
    Status = find(StatusPath, Metadata),
    case is_integer(Status) andalso Status >= MinStatus andalso find_span(Inner, Newer, []) of
        false ->
            {[Stop], ended(Name)};
        none ->
            {[add_cause(CausePath, Cause, Stop)], ended(Name)};
        _ ->
            Held = put_fields(copy_fields(lists:zip(Paths, Paths), Metadata), {StopName, Measurements, #{}}),
            {[], Span#span{state = {held, Held, CausePath}}}
    end.

ended(Name) -> #span{name = Name, state = ended}.

add_cause(_, ?ABSENT, Event) -> Event;
add_cause(Path, Cause, Event) -> put_fields([{Path, Cause}], Event).

%% Splits the list at the newest span of this name that hasn't ended.
find_span(Name, [#span{name = Name, state = State} = Span | Older], Newer) when State =/= ended ->
    {lists:reverse(Newer), Span, Older};
find_span(Name, [Span | Older], Newer) -> find_span(Name, Older, [Span | Newer]);
find_span(_, [], _) -> none.

update_span(Name, Position, Value, Spans) ->
    case find_span(Name, Spans, []) of
        {Newer, Span, Older} -> Newer ++ [setelement(Position, Span, Value) | Older];
        none -> Spans
    end.

copy_fields(Copies, Metadata) ->
    [{To, Value} || {From, To} <- Copies, Value <- [find(From, Metadata)], Value =/= ?ABSENT].

put_fields([{Path, Value} | Rest], {Name, Measurements, Metadata}) ->
    put_fields(Rest, {Name, Measurements, put_path(Path, Value, Metadata)});
put_fields([], Event) -> Event.

put_path([], Value, _) -> Value;
put_path([Key | Rest], Value, #{} = Map) -> Map#{Key => put_path(Rest, Value, maps:get(Key, Map, #{}))};
put_path(Path, Value, _) -> put_path(Path, Value, #{}).

%% -- Metrics handler (runs in application processes) -----------------------------------------------------------

%% The plan lists each event's groups, which are metrics that share tags and filters. A group has one row per
%% combination of tag values, consisting of the key, the modification time and the metrics' cells.
count(Event, Measurements, Metadata, {Plan, _, Keeper} = Config) ->
    case persistent_term:get(Plan) of
        #{Event := {balanced, _, _}} = Instructions ->
            handle_balanced({Event, Measurements, Metadata}, Instructions, Keeper, fun aggregate/4, Config);
        #{Event := Instruction} ->
            aggregate(Instruction, Measurements, Metadata, Config)
    end.

aggregate({Step, Groups}, Measurements, Metadata, {Plan, Table, _}) ->
    try
        StartValues = track_span(Step, Plan, Metadata, Table),
        [record_group(Group, Measurements, Metadata, StartValues, Table) || Group <- Groups]
    catch
        _:_ -> true = is_integer(ets:info(Table, size)) % crash, and so detach, if the table is gone
    end.

%% A watched span also has a row while it is open, which outlives a process that is killed.
track_span({watched, {start, _, _} = Step, ExceptionEvent}, Plan, Metadata, Table) ->
    track_span(Step, Plan, Metadata),
    [{_, _, Values} | _] = get(heliograph),
    ets:insert(Table, {self(), ?OPEN_SPAN, ExceptionEvent, erlang:monotonic_time(), Values}),
    [];
track_span({watched, Step, _}, Plan, Metadata, Table) ->
    ets:delete(Table, self()),
    track_span(Step, Plan, Metadata);
track_span(Step, Plan, Metadata, _) ->
    track_span(Step, Plan, Metadata).

%% An end event may omit metadata of its start event, so the tag values are saved in the process dictionary.
%% Each entry names its plan, because the handlers of several observers may save different fields of one span.
track_span({start, Span, Fields}, Plan, Metadata) ->
    {_, Values} = extract(Fields, Metadata, ?MAX_EVENT_BYTES, []),
    Entry = {{Plan, Span}, context(Metadata), lists:reverse(Values)},
    put(heliograph, lists:sublist([Entry | saved_list(heliograph)], ?MAX_SAVED_SPANS)),
    [];
track_span({stop, Span}, Plan, Metadata) ->
    {Values, Others} = pop_span({Plan, Span}, context(Metadata), saved_list(heliograph)),
    put(heliograph, Others),
    Values;
track_span(?ABSENT, _, _) -> [].

saved_list(Key) ->
    case get(Key) of
        undefined -> [];
        List -> List
    end.

context(#{telemetry_span_context := Context}) -> Context;
context(_) -> ?ABSENT.

%% Returns the saved values of the newest matching span, and the other open spans.
pop_span(Span, Context, [{Span, StartContext, Values} | Rest]) when Context =:= StartContext; Context =:= ?ABSENT ->
    {Values, Rest};
pop_span(Span, Context, [Other | Rest]) ->
    {Values, Others} = pop_span(Span, Context, Rest),
    {Values, [Other | Others]};
pop_span(_, _, []) -> {[], []}.

%% Records an event in a group's row if it matches the filters, or, with `Inverted`, if it doesn't.
record_group(Group, Measurements, Metadata, StartValues, Table) ->
    {GroupId, Tags, Filters, Inverted, Metrics, EmptyRow, MaxRows} = Group,
    IsSelected = matches(Filters, Metadata, StartValues) =/= Inverted,
    case IsSelected andalso updates(Metrics, Measurements) of
        [_ | _] = Updates ->
            Key = [GroupId | [tag(Field, StartIndex, Metadata, StartValues) || {Field, StartIndex} <- Tags]],
            SetTime = set(?MODIFIED_AT, erlang:monotonic_time(millisecond)),
            update_row(Table, Key, [SetTime | Updates], EmptyRow, MaxRows);
        _ ->
            none
    end.

matches([{Field, StartIndex, Values} | Rest], Metadata, StartValues) ->
    lists:member(tag(Field, StartIndex, Metadata, StartValues), Values) andalso matches(Rest, Metadata, StartValues);
matches([], _, _) -> true.

%% Returns a tag's value. If the event has none, `StartIndex` is its position in the start event's values, or 0.
tag({text, Key, []}, _, Metadata, _) when is_binary(map_get(Key, Metadata)), byte_size(map_get(Key, Metadata)) =< 64 ->
    map_get(Key, Metadata); % fast path for short strings
tag(Field, StartIndex, Metadata, StartValues) ->
    case extract([Field], Metadata, 2 * ?MAX_TEXT_BYTES, []) of
        {_, [Value]} when
            StartIndex > 0, StartValues =/= [], Value =:= ?ABSENT orelse Value =:= nil orelse Value =:= undefined
        ->
            lists:nth(StartIndex, StartValues);
        {_, [Value]} ->
            Value
    end.

%% Returns the ets:update_counter operations that record the measurements in a row. A metric's cells start at
%% `Position` with its count. {Position, N} adds N to a cell, and {Position, 0, N, N} lowers it to at most N.
updates([{counter, Position, [], _, _} | Rest], Measurements) ->
    [{Position, 1} | updates(Rest, Measurements)];
updates([{Kind, Position, Path, FractionBits, Bounds} | Rest], Measurements) ->
    case to_fixed_point(find(Path, Measurements), FractionBits) of
        Value when not is_integer(Value); Value < 0, Kind =/= sum, Kind =/= last, Kind =/= counter ->
            updates(Rest, Measurements); % not a number, or negative for a monotonic sum or a histogram
        _ when Kind =:= counter ->
            [{Position, 1} | updates(Rest, Measurements)];
        Value when Kind =:= last ->
            [{Position, 1}, set(Position + 1, Value) | updates(Rest, Measurements)];
        Value when Kind =:= sum; Kind =:= total ->
            [{Position, 1}, {Position + 1, Value} | updates(Rest, Measurements)];
        Value ->
            Bucket = bucket(Value, Bounds, 0, tuple_size(Bounds)),
            [
                {Position, 1},                          % count
                {Position + 1, Value},                  % sum
                {Position + 2, 0, Value, Value},        % minimum
                {Position + 3, 0, -Value, -Value},      % negated maximum
                {Position + 4 + Bucket, 1}
                | updates(Rest, Measurements)
            ]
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

update_row(Table, Key, Updates, EmptyRow, MaxRows) ->
    try
        ets:update_counter(Table, Key, Updates)
    catch
        error:badarg ->
            RowKey = new_row_key(Table, Key, MaxRows),
            ets:update_counter(Table, RowKey, Updates, setelement(1, EmptyRow, RowKey))
    end.

%% Counts a new row and returns its key, or that of the group's overflow row if the group or the table is full.
new_row_key(Table, [GroupId | Tags], MaxRows) ->
    RowCount = ets:update_counter(Table, {rows, GroupId}, {2, 1}, {{rows, GroupId}, 0}),
    case RowCount =< MaxRows andalso table_bytes(Table) < ?MAX_METRICS_TABLE_BYTES of
        true -> [GroupId | [copy_tag(Tag) || Tag <- Tags]];
        false -> {beyond, GroupId}
    end.

table_bytes(Table) -> ets:info(Table, memory) * erlang:system_info(wordsize).

copy_tag(Tag) when is_binary(Tag) -> binary:copy(Tag);
copy_tag(Tag) -> Tag.

%% -- Attaching handlers (used by the relay and the keeper) -----------------------------------------------------

%% Stores the instructions for each event and returns their key. The plan is a persistent term, so handlers read it
%% without copying. It is never erased, because that would make the node scan all of its processes. The next
%% observer with the same catalogs reuses it.
store_plan(Events) ->
    Digest = binary:decode_unsigned(erlang:md5(term_to_binary({?MODULE, Events}))),
    Plan = {heliograph, Digest band (1 bsl 56 - 1)},
    case persistent_term:get(Plan, none) of
        none ->
            Instructions = maps:from_list(Events),
            persistent_term:put(Plan, Instructions#{left => atomics:new(2, [])});
        _ ->
            ok
    end,
    Plan.

%% Attaches a handler and schedules the first `check` message. Exits if telemetry is unavailable.
attach(Function, Events, Config) ->
    Handler = #handler{
        id = {heliograph, self()},
        events = [?MARKER_EVENT | [Event || {Event, _} <- Events]],
        function = Function,
        config = Config
    },
    case try_attach(Handler) of
        ok ->
            schedule_check(),
            Handler#handler{attached_at = erlang:system_time()};
        {error, Reason} ->
            exit(Reason)
    end.

try_attach(#handler{id = Id, events = Events, function = Function, config = Config}) ->
    try telemetry:attach_many(Id, Events, Function, Config) of
        ok -> ok;
        {error, already_exists} -> ok
    catch
        error:undef -> {error, no_telemetry};
        _:_ -> {error, telemetry_not_started}
    end.

detach(#handler{id = Id}) -> catch telemetry:detach(Id);
detach(stopped) -> ok.

schedule_check() -> erlang:send_after(?CHECK_INTERVAL_MS, self(), check).

%% A restart of telemetry or its table removes all handlers, so reattach this one if necessary. Returns the handler
%% and a list with the period during which it may have been detached, if any. The period has no end while
%% reattaching fails.
check_attached(#handler{id = Id, attached_at = AttachedAt} = Handler) ->
    schedule_check(),
    Now = erlang:system_time(),
    case lists:member(Id, [HandlerId || #{id := HandlerId} <- tap_handlers()]) of
        true ->
            {Handler#handler{attached_at = Now}, []};
        false ->
            case try_attach(Handler) of
                ok -> {Handler#handler{attached_at = Now}, [{unseen, AttachedAt, Now}]};
                {error, _} -> {Handler, [{unseen, AttachedAt, ?ABSENT}]}
            end
    end;
check_attached(stopped) ->
    {stopped, []}.

tap_handlers() ->
    try
        telemetry:list_handlers(?MARKER_EVENT)
    catch
        _:_ -> []
    end.

%% -- The relay -------------------------------------------------------------------------------------------------

%% Starts a relay. `Events` is a list of {Event, {Route, Step, MeasurementFields, MetadataFields}}, where `Step` is 1
%% for the start of a span and -1 for its end. `Exporter` is absent, or a label and whether the exporter must be the
%% only one. Also returns how many events earlier observers had not handled, and how many they had not exported.
%% Here and in `counting`, an event with balancing rules has {balanced, Rules, Instruction} as its instruction.
start(Observer, Id, Name, Events, Credit, Exporter) ->
    Starter = self(),
    {Relay, Monitor} = spawn_monitor(fun() -> run_relay(Starter, Observer, Id, Name, Events, Credit, Exporter) end),
    receive
        {Relay, attached, Unhandled, Unexported} ->
            demonitor(Monitor, [flush]),
            {ok, Relay, Unhandled, Unexported};
        {'DOWN', Monitor, _, _, Reason} ->
            {error, Reason}
    end.

run_relay(Starter, Observer, Id, Name, Events, Granted, Exporter) ->
    limit_heap(?MAX_RELAY_HEAP_WORDS),
    put(monitored, 0),
    monitor_observer(Observer),
    register_relay(Name),
    RelayTable = ets:new(heliograph, []),
    ets:insert(RelayTable, {title, register_exporter(Exporter)}),

    Credit = atomics:new(4, []),
    atomics:put(Credit, ?EVENTS, Granted),
    atomics:put(Credit, ?BYTES, ?MAX_QUEUE_BYTES),
    Plan = store_plan(Events),
    Handler = attach(fun heliograph_tap:event/4, Events, {Plan, Credit, self(), RelayTable}),

    #{left := Losses} = persistent_term:get(Plan),
    Unhandled = atomics:exchange(Losses, ?LEFT_UNHANDLED, 0),
    Unexported = atomics:exchange(Losses, ?LEFT_UNEXPORTED, 0),
    atomics:put(Credit, ?UNEXPORTED, Unhandled + Unexported), % until the observer has reported them
    Starter ! {self(), attached, Unhandled, Unexported},

    #relay{lost = Lost, reported = Reported} =
        relay_loop(#relay{observer = Observer, id = Id, handler = Handler, credit = Credit}),

    detach(Handler),
    % Credit is returned for each handled event, so the missing credit is for events in flight or dropped.
    MissingCredit = Granted - atomics:get(Credit, ?EVENTS),
    atomics:add(Losses, ?LEFT_UNHANDLED, MissingCredit + Lost - Reported),
    atomics:add(Losses, ?LEFT_UNEXPORTED, atomics:get(Credit, ?UNEXPORTED)).

limit_heap(Words) -> process_flag(max_heap_size, #{size => Words, kill => true, error_logger => false}).

monitor_observer(Observer) when is_pid(Observer) -> monitor(process, Observer);
monitor_observer({Node, _}) -> partisan:monitor_node(Node, true).

register_relay(?ABSENT) ->
    true;
register_relay(Name) ->
    case whereis(Name) of
        undefined -> register(Name, self());
        _ -> exit(observed)
    end.

%% Returns the exporter's label. The registered name acts as a lock, so that only one of two exclusive exporters
%% can start.
register_exporter(?ABSENT) ->
    ?ABSENT;
register_exporter({Label, Exclusive}) ->
    HasLock = try_register(heliograph_exporter),
    MayStart = Exclusive =:= false orelse (HasLock andalso exporters() =:= []),
    case MayStart of
        true -> Label;
        false -> exit(observed)
    end.

try_register(Name) ->
    try
        register(Name, self())
    catch
        error:badarg -> false
    end.

%% Returns the relay and the label of each exporter that observes this node.
exporters() ->
    Relays = [{Relay, label(RelayTable)} || #{config := {_, _, Relay, RelayTable}} <- tap_handlers()],
    lists:usort([{Relay, Label} || {Relay, Label} <- Relays, Label =/= ?ABSENT]).

label(RelayTable) ->
    try
        ets:lookup_element(RelayTable, title, 2)
    catch
        error:badarg -> ?ABSENT % the relay has exited
    end.

%% Handles messages until the observer disconnects, and returns the final state.
relay_loop(#relay{observer = Observer, credit = Credit} = Relay) ->
    receive
        {event, _, _, _, _, _} = Event ->
            relay_loop(forward_events(Event, Relay));
        {credit, Count, Bytes, Unexported} ->
            atomics:put(Credit, ?UNEXPORTED, Unexported),
            Acknowledged = Relay#relay{in_flight = Relay#relay.in_flight - Bytes},
            relay_loop(report_drops(grant(Count, Acknowledged)));
        {'DOWN', _, _, Observer, _} ->
            Relay;
        {nodedown, _} ->
            Relay;
        {'DOWN', _, _, Pid, Reason} ->
            [Keeper ! {crashed, Pid, erlang:monotonic_time(), Reason} || Reason =/= normal, Keeper <- keepers()],
            relay_loop(send_notes(untrack_exited_process(Pid, Reason), Relay));
        check ->
            relay_loop(check_relay(Relay));
        stop ->
            detach(Relay#relay.handler),
            self() ! stopped, % arrives after all queued events
            relay_loop(Relay#relay{handler = stopped});
        stopped ->
            send(Relay, total_drops(Relay), stopped),
            exit(normal);
        _ ->
            relay_loop(Relay)
    end.

%% Sends a batch that starts with `Event`. Events that don't fit, or that the connection rejects, are dropped.
forward_events(Event, #relay{credit = Credit, in_flight = InFlight, lost = Lost} = Relay) ->
    EmptyBatch = #batch{
        deadline = erlang:monotonic_time(millisecond) + ?BATCH_DELAY_MS,
        max_size = ?MAX_IN_FLIGHT_BYTES - InFlight
    },
    #batch{events = Events, size = Size, rejected = Oversized} = add_to_batch(Event, EmptyBatch, Credit),
    Rejected = Oversized + atomics:exchange(Credit, ?OVER_BUDGET, 0),
    Drops = total_drops(Relay#relay{lost = Lost + Rejected}),
    case send(Relay, Drops, lists:reverse(Events)) of
        ok -> drop(Rejected, Relay#relay{in_flight = InFlight + Size, reported = Drops});
        _ -> drop(Rejected + length(Events), Relay)
    end.

%% Adds an event to a batch, and then further events until the batch is full or its deadline has passed.
add_to_batch({event, Route, Step, Pids, QueuedBytes, Values}, #batch{} = Batch, Credit) ->
    atomics:add(Credit, ?BYTES, QueuedBytes),
    track_process(Step, hd(Pids)),
    Event = term_to_binary({Route, encode_pids(Pids), lists:reverse(Values)}),
    Size = Batch#batch.size + byte_size(Event),
    Extended = Batch#batch{events = [Event | Batch#batch.events], size = Size},
    if
        Size > Batch#batch.max_size -> await_event(Batch#batch{rejected = Batch#batch.rejected + 1}, Credit);
        Size >= ?MAX_MESSAGE_BYTES -> Extended;
        true -> await_event(Extended, Credit)
    end.

await_event(#batch{deadline = Deadline} = Batch, Credit) ->
    receive
        {event, _, _, _, _, _} = Event -> add_to_batch(Event, Batch, Credit)
    after max(0, Deadline - erlang:monotonic_time(millisecond)) ->
        Batch
    end.

encode_pids([Pid]) -> encode_pid(Pid);
encode_pids(Pids) -> [encode_pid(Pid) || Pid <- Pids].

encode_pid(Pid) -> list_to_binary(pid_to_list(Pid)).

%% The periodic check: reattaches the handler if necessary, and reports the drops that no batch has reported.
check_relay(#relay{credit = Credit} = Relay0) ->
    {Handler, Gaps} = check_attached(Relay0#relay.handler),
    Relay1 = send_notes(Gaps, Relay0#relay{handler = Handler}),
    Relay2 = drop(atomics:exchange(Credit, ?OVER_BUDGET, 0), Relay1),
    case atomics:get(Credit, ?UNEXPORTED) of
        0 -> ok;
        _ -> send(Relay2, Relay2#relay.reported, []) % prompts the observer to report its export progress
    end,
    garbage_collect(), % release the memory used by a burst
    report_drops(Relay2).

%% Counts events as lost and returns their credit, because the observer will never do so.
drop(Count, #relay{lost = Lost} = Relay) -> grant(Count, Relay#relay{lost = Lost + Count}).

%% Grants credit for `Count` events. A negative credit is the number of events that the handler has dropped.
grant(Count, #relay{credit = Credit, lost = Lost} = Relay) ->
    Remaining = atomics:get(Credit, ?EVENTS),
    case atomics:compare_exchange(Credit, ?EVENTS, Remaining, max(Remaining, 0) + Count) of
        ok -> Relay#relay{lost = Lost + max(-Remaining, 0)};
        _ -> grant(Count, Relay)
    end.

total_drops(#relay{credit = Credit, lost = Lost}) -> Lost + max(-atomics:get(Credit, ?EVENTS), 0).

%% Drops are sent as totals, because a busy connection may reject a message.
report_drops(#relay{reported = Reported} = Relay) ->
    Drops = total_drops(Relay),
    case Drops =/= Reported andalso send(Relay, Drops, []) =:= ok of
        true -> Relay#relay{reported = Drops};
        false -> Relay
    end.

%% Sends notices other than events. Those that the connection rejects are retried with the next call, except for a
%% gap without an end, which the next check reports again.
send_notes([], #relay{unsent_notes = []} = Relay) ->
    Relay;
send_notes(NewNotes, #relay{unsent_notes = UnsentNotes, reported = Reported} = Relay) ->
    Notes = UnsentNotes ++ NewNotes,
    case send(Relay, Reported, {notes, Notes}) of
        ok -> Relay#relay{unsent_notes = []};
        _ -> Relay#relay{unsent_notes = [Note || Note <- Notes, not is_open_gap(Note)]}
    end.

is_open_gap({unseen, _, ?ABSENT}) -> true;
is_open_gap(_) -> false.

%% Monitors a process while it has open spans, because they will never end if it exits. The process dictionary maps
%% each such pid to its monitor and its number of open spans, and `monitored` to the number of these pids.
track_process(0, _) ->
    none;
track_process(Step, Pid) ->
    case {get(Pid), get(monitored)} of
        {undefined, Monitored} when Step =:= 1, Monitored < ?MAX_MONITORED ->
            put(monitored, Monitored + 1),
            put(Pid, {monitor(process, Pid), 1});
        {undefined, _} ->
            none;
        {{Monitor, Open}, Monitored} when Open + Step =:= 0 ->
            demonitor(Monitor, [flush]),
            put(monitored, Monitored - 1),
            erase(Pid);
        {{Monitor, Open}, _} ->
            put(Pid, {Monitor, Open + Step})
    end.

%% Returns a list with a note about the exit if the process had open spans.
untrack_exited_process(Pid, Reason) ->
    put(monitored, get(monitored) - 1),
    case erase(Pid) of
        undefined -> [];
        _ -> [{ended, encode_pid(Pid), erlang:system_time(), class(Reason, ?MAX_REASON_DEPTH)}]
    end.

%% Sends a message from the relay. Returns `ok` unless the connection is busy or closed.
send(#relay{observer = Observer, id = Id}, Drops, Payload) ->
    send(Observer, Id, Drops, Payload, [nosuspend, noconnect]).

send(Observer, Id, Drops, Payload, Options) when is_pid(Observer) ->
    erlang:send(Observer, {heliograph, Id, Drops, Payload}, Options);
send({Node, Name}, Id, Drops, Payload, _) ->
    partisan:forward_message(Node, Name, {heliograph, Id, Drops, Payload}, #{}).

%% -- The keeper ------------------------------------------------------------------------------------------------

%% Starts a keeper, or reuses that of an earlier observer, and returns its registered name. Send it
%% `{counts, Observer, Id, Since}` to request the rows that have changed since a given time.
counting(Events) ->
    {_, Digest} = Plan = store_plan(Events),
    Name = list_to_atom("heliograph_" ++ integer_to_list(Digest, 36)),
    Starter = self(),
    {Keeper, Monitor} = spawn_monitor(fun() ->
        case try_register(Name) of
            true -> run_keeper(Starter, Plan, Events);
            false -> ok % a keeper for this plan is already running
        end
    end),
    receive
        {Keeper, counting} -> demonitor(Monitor, [flush]);
        {'DOWN', Monitor, _, _, _} -> ok
    end,
    Name.

run_keeper(Starter, Plan, Events) ->
    Table = ets:new(heliograph, [public, {write_concurrency, true}]),
    Handler = attach(fun heliograph_tap:count/4, Events, {Plan, Table, self()}),
    % Keepers for other catalogs are probably obsolete if no observer has polled them recently.
    [Keeper ! unneeded || Keeper <- keepers(), Keeper =/= self()],
    monitor(process, telemetry_handler_table),
    Starter ! {self(), counting},
    keeper_loop(#keeper{
        handler = Handler,
        table = Table,
        started_at = erlang:system_time(),
        polled_at = erlang:monotonic_time(second)
    }).

keepers() -> [Keeper || #{config := {_, _, Keeper}, id := {heliograph, Keeper}} <- tap_handlers()].

keeper_loop(#keeper{} = Keeper) ->
    receive
        {counts, _, _, _} = Request ->
            Polled = Keeper#keeper{last_request = Request, polled_at = erlang:monotonic_time(second)},
            send_changes(Polled),
            keeper_loop(Polled);
        {'DOWN', _, _, _, _} -> % telemetry has stopped and the node may be next, so push the final counts
            catch send_changes(Keeper),
            keeper_loop(Keeper);
        {exported, Rows} -> % a delta exporter's checkpoint, from which the next exporter continues
            ets:insert(Keeper#keeper.table, Rows),
            keeper_loop(Keeper);
        {crashed, Pid, Time, Reason} ->
            [catch count_crash(Row, Time, Reason, Keeper) || Row <- ets:take(Keeper#keeper.table, Pid)],
            keeper_loop(Keeper);
        {forget, Pids} ->
            [ets:delete(Keeper#keeper.table, Pid) || Pid <- Pids],
            keeper_loop(Keeper);
        check ->
            forget_exited_later(Keeper),
            case idle_seconds(Keeper) < ?RETENTION_S of
                true -> keeper_loop(check_keeper(Keeper));
                false -> stop_keeper(Keeper)
            end;
        unneeded ->
            case idle_seconds(Keeper) < ?RETENTION_S div 10 of
                true -> keeper_loop(Keeper);
                false -> stop_keeper(Keeper)
            end;
        _ ->
            keeper_loop(Keeper)
    end.

%% Counts a watched span as failed. Its row was taken, so the reports of several relays count it only once.
count_crash({_, _, Event, StartedAt, Values}, Time, Reason, #keeper{table = Table, handler = Handler}) ->
    {Plan, _, _} = Handler#handler.config,
    #{Event := {balanced, _, {_, Groups}}} = persistent_term:get(Plan),
    Metadata = #{kind => exit, reason => Reason},
    [record_group(Group, #{duration => Time - StartedAt}, Metadata, Values, Table) || Group <- Groups].

%% Deletes the open spans of exited processes, once a relay has had the time to report a crash.
forget_exited_later(#keeper{table = Table}) ->
    Pids = ets:select(Table, [{{'$1', ?OPEN_SPAN, '_', '_', '_'}, [], ['$1']}]),
    erlang:send_after(?CHECK_INTERVAL_MS, self(), {forget, [Pid || Pid <- Pids, not is_process_alive(Pid)]}).

idle_seconds(#keeper{polled_at = PolledAt}) -> erlang:monotonic_time(second) - PolledAt.

check_keeper(Keeper) ->
    {Handler, Gaps} = check_attached(Keeper#keeper.handler),
    case Gaps of
        [] -> ok;
        _ -> monitor(process, telemetry_handler_table) % a restarted telemetry has a new process
    end,
    Keeper#keeper{handler = Handler}.

stop_keeper(#keeper{handler = Handler}) ->
    detach(Handler),
    timer:sleep(?CHECK_INTERVAL_MS). % let running handlers finish before the table is deleted

%% Sends the rows that have changed since the time in the last request.
send_changes(#keeper{last_request = undefined}) ->
    ok;
send_changes(#keeper{last_request = {counts, Observer, Id, Since}, table = Table, started_at = StartedAt}) ->
    Until = erlang:monotonic_time(millisecond),
    ChangedRows = [{'$1', [{'>=', {element, ?MODIFIED_AT, '$1'}, Since}], ['$1']}],
    send_pages(ets:select(Table, ChangedRows, ?ROWS_PER_MESSAGE), Observer, Id),
    send(Observer, Id, 0, {counted, StartedAt, Until}, [noconnect]).

send_pages({Rows, Continuation}, Observer, Id) ->
    send(Observer, Id, 0, Rows, [noconnect]),
    send_pages(ets:select(Continuation), Observer, Id);
send_pages('$end_of_table', _, _) -> ok.

%% -- Other calls from the observer -----------------------------------------------------------------------------

%% Detaches the handlers of relays that were killed.
sweep() ->
    Handlers = telemetry:list_handlers([]),
    [telemetry:detach(Id) || #{id := {heliograph, Relay} = Id} <- Handlers, not is_process_alive(Relay)].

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
    limit_heap(?MAX_TRACER_HEAP_WORDS),
    erlang:trace(all, true, [call, arity]),
    erlang:trace_pattern(Function, [{['$1', '_', '_'], [], [{message, '$1'}]}], [local]),
    % The timer starts last, because setting the pattern is slow on a busy node.
    erlang:send_after(DurationMs, self(), sampling_done),
    exit({seen, maps:to_list(count_calls(#{}, ?MAX_TRACED_CALLS))}).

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
    HasEcto =
        erlang:module_loaded('Elixir.Ecto.Repo') orelse lists:keymember(ecto, 1, application:which_applications()),
    case HasEcto of
        true -> repository_prefixes();
        false -> []
    end.

repository_prefixes() ->
    try 'Elixir.Ecto.Repo':all_running() of
        Repositories -> lists:usort(lists:flatmap(fun telemetry_prefix/1, Repositories))
    catch
        _:_ -> [] % Ecto hasn't started
    end.

%% Returns a list with a repository's prefix, unless the repository has just stopped or its `init` callback fails.
%% Start options override the module's configuration, but only SQL adapters reveal the resulting event name.
telemetry_prefix(NameOrPid) ->
    try
        case 'Elixir.Ecto.Adapter':lookup_meta(NameOrPid) of
            #{telemetry := {_, _, [_ | _] = QueryEvent}} -> [lists:droplast(QueryEvent)];
            #{repo := Module} -> [Prefix || {telemetry_prefix, Prefix} <- Module:config()]
        end
    catch
        _:_ -> []
    end.

%% -- Polled gauges: state that a library doesn't report in events ----------------------------------------------

gauge_events() -> [?MEMBERS_EVENT, ?REACHABILITY_EVENT, ?CONNECTIONS_EVENT].

%% Returns {Status, Readings, Cache}, where each reading is {Event, Measurements, Metadata}. The observer passes
%% `Cache` to the next call, and [] to the first. Partisan's manager blocks while it dials an unresponsive peer, so
%% after a timeout, the cached members are compared with the connection table, which is always readable.
read_gauges(CachedMembers, TimeoutMs) ->
    case whereis(partisan_sup) =/= undefined andalso fetch_members(TimeoutMs) of
        false -> {ok, [], []};
        {ok, Members} -> {ok, membership_readings(lists:usort(Members)), lists:usort(Members)};
        {error, Reason} -> {Reason, membership_readings(CachedMembers), CachedMembers}
    end.

%% Partisan's call has no timeout, so it runs in a process that can be killed.
fetch_members(TimeoutMs) ->
    {Caller, Monitor} = spawn_monitor(fun() -> exit(catch partisan_peer_service:members()) end),
    receive
        {'DOWN', Monitor, _, _, {ok, Members}} -> {ok, Members};
        {'DOWN', Monitor, _, _, _} -> {error, members_unavailable}
    after TimeoutMs ->
        demonitor(Monitor, [flush]),
        exit(Caller, kill),
        {error, timeout}
    end.

membership_readings([]) ->
    [];
membership_readings(Members) ->
    Node = partisan:node(),
    Peers = [{Peer, connected_channels(Peer)} || Peer <- Members, Peer =/= Node],
    States = [up | [member_state(Peer, Channels) || {Peer, Channels} <- Peers]],
    Counts = [
        {?MEMBERS_EVENT, #{count => occurrences(State, States)}, #{node => Node, state => State}}
     || State <- [up, partial, down]
    ],
    Counts ++ lists:append([peer_readings(Node, Peer, Channels) || {Peer, Channels} <- Peers]).

%% Returns the channel of each outgoing connection to a peer. Partisan doesn't list incoming ones.
connected_channels(Peer) ->
    [partisan_peer_connections:channel(Connection) || Connection <- partisan_peer_connections:connections(Peer)].

member_state(_, []) ->
    down;
member_state(Peer, _) ->
    case partisan_peer_connections:is_fully_connected(Peer) of
        true -> up;
        false -> partial
    end.

peer_readings(Node, Peer, []) ->
    [{?REACHABILITY_EVENT, #{unreachable => 1}, #{node => Node, name => Peer}}];
peer_readings(Node, Peer, Channels) ->
    Metadata = #{node => Node, peer => Peer, side => client},
    Connections = [
        {?CONNECTIONS_EVENT, #{count => Count, size => Count}, Metadata#{channel => Channel}}
     || Channel <- lists:usort(Channels), Count <- [occurrences(Channel, Channels)]
    ],
    [{?REACHABILITY_EVENT, #{unreachable => 0}, #{node => Node, name => Peer}} | Connections].

occurrences(Value, List) -> length([Element || Element <- List, Element =:= Value]).
