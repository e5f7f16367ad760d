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
most(event) -> 16384;
most(value) -> 8192;
most(text) -> 2048;
most(message) -> 32768;
most(flight) -> 262144;
most(waiting) -> 2097152;
most(counts) -> 8388608;
most(heap) -> 2097152.

%% Indexes into a relay's atomics: the event credit, the number of events that the observer would lose if it
%% were killed, the byte credit, and the number of events dropped for lack of byte credit.
-define(EVENTS, 1).
-define(UNEXPORTED, 2).
-define(BYTES, 3).
-define(REFUSED, 4).

%% The batching delay in milliseconds. A message costs both sides more than an event does, and evicts the
%% application's data from the CPU cache. If the node is killed, the pending batch is lost.
-define(GATHERING, 3).
%% The interval, in milliseconds, for checking that a handler is still attached.
-define(LOOKING, 1000).
%% How long, in seconds, metrics are still aggregated after an observer last fetched them.
-define(KEEPING, 600).
%% A marker event that is never emitted. All handlers also attach to it, so that they can be listed.
-define(OURS, [heliograph, observer]).
%% The maximum number of processes with open spans that the relay monitors.
-define(WATCHED, 10000).

%% -- Event handler (runs in application processes) -------------------------------------------------------------

event(Event, Measurements, Metadata, {Plan, Credit, Relay, Life}) ->
    case atomics:sub_get(Credit, ?EVENTS, 1) of
        Left when Left >= 0 ->
            case atomics:get(Credit, ?BYTES) > 0 of
                true ->
                    #{Event := {Number, Step, Numbers, Fields}} = persistent_term:get(Plan),
                    {Room, Some} = take(Numbers, Measurements, most(event), []),
                    {Rest, Values} = take(Fields, Metadata, Room, Some),
                    Size = 256 + most(event) - Rest, % 256 bytes of overhead per event
                    atomics:sub(Credit, ?BYTES, Size),
                    Relay ! {event, Number, Step, [self() | callers(get('$callers'), 4)], Size, Values};
                false -> atomics:add(Credit, ?REFUSED, 1)
            end;
        Dropped -> % a negative credit counts the drops until `grant` resets it
            % The relay's table is deleted when it exits. Calling is_process_alive on the relay could block.
            true = Dropped band 63 =/= 0 orelse ets:member(Life, title)
    end.

%% The callers of an Elixir task, nearest first.
callers([Pid | Rest], Most) when is_pid(Pid), Most > 0 -> [Pid | callers(Rest, Most - 1)];
callers(_, _) -> [].

%% Extracts fields, each described by {Kind, Key, Path}. The atom '' marks a value that is missing or exceeds the
%% byte budget `Room`. Returns the remaining budget, and the values prepended to `Taken`.
%% The first clauses handle the most common values inline, because the instruction cache is usually cold when
%% an event arrives, and fetching code then takes longer than running it.
take([{Kind, Key, Path} | Rest], Map, Room, Taken) ->
    case Map of
        #{Key := Value} when Path =:= [], is_integer(Value), Value >= 0, Value < 1 bsl 64, Kind =:= text orelse Kind =:= system_time ->
            take(Rest, Map, Room, [Value | Taken]);
        #{Key := Value} when Path =:= [], is_reference(Value), Kind =:= raw -> take(Rest, Map, Room, [Value | Taken]);
        #{Key := Value} when Path =:= [] -> taken(Kind, Value, Rest, Map, Room, Taken);
        #{Key := Value} -> taken(Kind, find(Path, Value), Rest, Map, Room, Taken);
        #{} when Kind =:= system_time -> take(Rest, Map, Room, [erlang:system_time() | Taken]);
        #{} when Kind =:= monotonic_time -> take(Rest, Map, Room, [erlang:monotonic_time() | Taken]);
        #{conn := #{req_headers := Headers}} when Kind =:= headers -> % Plug's and Phoenix's
            taken(Kind, [header(Name, Headers, 128) || Name <- Path], Rest, Map, Room, Taken);
        #{req := #{headers := Headers}} when Kind =:= headers -> % Cowboy's
            taken(Kind, [find([Name], Headers) || Name <- Path], Rest, Map, Room, Taken);
        #{} when Kind =:= numbers; Kind =:= keys; Kind =:= samples -> taken(Kind, Map, Rest, Map, Room, Taken);
        #{} -> take(Rest, Map, Room, ['' | Taken])
    end;
take([], _, Room, Taken) -> {Room, Taken}.

taken(Kind, Value, Rest, Map, Room, Taken) ->
    View = view(Kind, Value, Room),
    Size = if
        is_binary(View) -> 16 + byte_size(View);
        is_tuple(View); is_list(View) -> erlang:external_size(View);
        true -> 0
    end,
    if
        Size =< Room -> take(Rest, Map, Room - Size, [View | Taken]);
        true -> take(Rest, Map, Room, ['' | Taken])
    end.

find([Key | Rest], Map) when is_map_key(Key, Map) -> find(Rest, map_get(Key, Map));
find([], Value) -> Value;
find(_, _) -> ''.

header(Name, [{Name, Value} | _], _) -> Value;
header(Name, [_ | Rest], Most) when Most > 0 -> header(Name, Rest, Most - 1);
header(_, _, _) -> ''.

%% Reduces a value to the small form that is sent. An oversized value is omitted, but a result keeps its outcome.
view(Kind, Value, _) when is_integer(Value), Value >= 0, Value < 1 bsl 58, Kind =:= text orelse Kind =:= raw -> Value;
view(raw, Value, _) when is_reference(Value); is_atom(Value); is_float(Value) -> Value;
view(raw, Value, Room) when not is_function(Value) ->
    case room(Value, min(Room, most(value))) of
        Left when Left >= 0 -> term_to_binary(Value); % a copy, so sub-binaries don't retain their parents
        _ -> view(result, Value, Room)
    end;
view(text, Value, _) when is_binary(Value) -> own(Value);
view(text, Value, _) when is_atom(Value); is_float(Value); is_pid(Value); is_reference(Value); is_port(Value) -> Value;
view(text, Value, _) when is_integer(Value), Value < 1 bsl 1024, Value > -(1 bsl 1024) -> Value;
view(text, #{'__struct__' := Name} = Struct, _) when
    Name =:= 'Elixir.DateTime'; Name =:= 'Elixir.NaiveDateTime'; Name =:= 'Elixir.Date'; Name =:= 'Elixir.Time';
    Name =:= 'Elixir.Decimal'; Name =:= 'Elixir.URI'; Name =:= 'Elixir.Version' -> made('Elixir.String.Chars', to_string, Struct);
view(text, #{'__struct__' := Name}, _) when is_atom(Name) -> Name;
view(text, [_ | _] = Text, _) ->
    try first(Text, most(text) div 4) of
        Start -> text(unicode, characters_to_binary, Start)
    catch error:function_clause -> '' end; % not chardata
view(text, [], _) -> [];
view(Kind, Value, Room) when Kind =:= system_time; Kind =:= monotonic_time -> view(text, Value, Room);
view(headers, Values, Room) -> [view(text, Value, Room) || Value <- Values];
view(result, ok, _) -> ok;
view(result, {ok, _}, _) -> ok;
view(result, Tuple, _) when element(1, Tuple) =:= error, tuple_size(Tuple) >= 2 -> {error, class(element(2, Tuple), 8)};
view(result, error, _) -> error;
view(result, #{'__exception__' := true} = Reason, _) -> {error, class(Reason, 8)};
view(class, Value, _) -> class(Value, 8);
view(reason, #{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}, Room) ->
    view(reason, Reason, Room); % Phoenix wraps what a controller raises
view(reason, #{'__exception__' := true, '__struct__' := Name, message := Text}, _) when is_binary(Text) -> {Name, own(Text)};
view(reason, #{'__exception__' := true, '__struct__' := Name} = Value, _) -> {Name, made('Elixir.Exception', message, Value)};
view(reason, Text, _) when is_binary(Text) -> {'', own(Text)};
view(reason, Value, _) -> class(Value, 8);
view(numbers, Map, Room) when map_size(Map) =< 64 -> view(raw, maps:filter(fun(_, Value) -> is_number(Value) end, Map), Room);
view(keys, Map, Room) when map_size(Map) =< 64 -> view(raw, maps:keys(Map), Room);
view(samples, Map, Room) when map_size(Map) =< 64 -> view(raw, maps:map(fun(_, Value) -> sample(Value) end, Map), Room);
view(frames, Frames, _) when is_list(Frames) -> frames(Frames, 20);
view(_, _, _) -> ''.

%% Reduces a value to what a catalog draft needs: its type, and whether it repeats. Strings are hashed.
sample(Text) when is_binary(Text) -> list_to_binary([$#, integer_to_list(erlang:phash2(own(Text)), 36)]);
sample({How, _}) when How =:= ok; How =:= error -> {How, ''};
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
room(_, Room) when Room < 0 -> Room;
room([Head | Tail], Room) when is_integer(Head), Head >= 0, Head < 1 bsl 58 -> room(Tail, Room - 16);
room([Head | Tail], Room) -> room(Tail, room(Head, Room - 16));
room(Term, Room) when is_bitstring(Term) -> Room - 16 - byte_size(Term);
room(Term, Room) when is_tuple(Term), 16 * tuple_size(Term) =< Room -> room(tuple_to_list(Term), Room);
room(Term, Room) when is_map(Term), 32 * map_size(Term) =< Room -> room(maps:to_list(Term), Room);
room(Term, Room) when is_function(Term) -> room(element(2, erlang:fun_info(Term, env)), Room - 64);
room(Term, Room) when is_integer(Term), Term < 1 bsl 1024, Term > -(1 bsl 1024) -> Room;
room(Term, _) when is_tuple(Term); is_map(Term); is_integer(Term) -> -1;
room(_, Room) -> Room.

%% Truncates a binary, and copies a sub-binary that would otherwise keep a much larger binary in memory.
own(Text) when byte_size(Text) > 2048 -> binary:copy(binary:part(Text, 0, most(text)));
own(Text) ->
    case binary:referenced_byte_size(Text) > 2 * byte_size(Text) + 64 of
        true -> binary:copy(Text);
        false -> Text
    end.

%% Returns a prefix of chardata. Every element, including a nested list, uses up some of the budget. The first
%% clause is a fast path for flat charlists.
first([Character | Tail], Room) when is_integer(Character), Room > 0 -> [Character | first(Tail, Room - 1)];
first(Text, Room) -> first(Text, [], Room, []).

%% `Later` is a stack of the tails of the enclosing lists.
first([Character | Tail], Later, Room, Taken) when is_integer(Character), Room > 0 -> first(Tail, Later, Room - 1, [Character | Taken]);
first([Text | Tail], Later, Room, Taken) when is_binary(Text), Room > 0 ->
    first(Tail, Later, Room - 1 - byte_size(Text), [binary:part(Text, 0, min(byte_size(Text), Room)) | Taken]);
first([List | Tail], Later, Room, Taken) when is_list(List), Room > 0 -> first(List, [Tail | Later], Room - 1, Taken);
first(Text, Later, Room, Taken) when is_binary(Text), Room > 0 -> first([Text], Later, Room, Taken);
first([], [Tail | Later], Room, Taken) -> first(Tail, Later, Room, Taken);
first(Rest, _, Room, Taken) when Rest =:= []; Room =< 0 -> lists:reverse(Taken).

%% Converts a value to a string with one of the application's functions, unless the value is large.
made(Module, Function, Value) ->
    case room(Value, 2 * most(text)) of
        Left when Left >= 0 -> text(Module, Function, Value);
        _ -> ''
    end.

%% Returns '' if the conversion fails, because telemetry would detach a handler that crashes.
text(Module, Function, Value) ->
    try Module:Function(Value) of
        Text when is_binary(Text) -> own(Text);
        {incomplete, Text, _} -> own(Text); % truncated in the middle of a character
        _ -> ''
    catch _:_ -> '' end.

class(#{'__struct__' := 'Elixir.Plug.Conn.WrapperError', reason := Reason}, Most) when Most > 0 -> class(Reason, Most - 1);
class(#{'__exception__' := true, '__struct__' := Name}, _) when is_atom(Name) -> {Name, ''};
class(Value, _) when is_atom(Value) -> Value;
class(Value, Most) when is_tuple(Value), tuple_size(Value) > 0, Most > 0 -> class(element(1, Value), Most - 1);
class(_, _) -> ''.

%% A frame may contain the arguments instead of the arity. Only their count is sent.
frames([{Module, Function, Arity, Place} | Rest], Most) when Most > 0, is_atom(Module), is_atom(Function) ->
    Arguments = if is_integer(Arity) -> Arity band 255; true -> arguments(Arity, 0) end,
    [{Module, Function, Arguments, line(Place, 8)} | frames(Rest, Most - 1)];
frames(_, _) -> [].

arguments([_ | Rest], Number) when Number < 255 -> arguments(Rest, Number + 1);
arguments(_, Number) -> Number.

line([{line, Number} | _], _) when is_integer(Number) -> Number band 16#FFFFFFF;
line([_ | Rest], Most) when Most > 0 -> line(Rest, Most - 1);
line(_, _) -> 0.

%% -- Metrics handler (runs in application processes) -----------------------------------------------------------

%% The plan lists each event's groups, which are metrics that share tags and filters. A group has one row per
%% combination of tag values, consisting of the key, the modification time and the metrics' cells.
count(Event, Measurements, Metadata, {Plan, Table, _}) ->
    #{Event := {Step, Groups}} = persistent_term:get(Plan),
    try
        Known = known(Step, Plan, Metadata),
        [group(Group, Measurements, Metadata, Known, Table) || Group <- Groups]
    catch _:_ -> true = is_integer(ets:info(Table, size)) end. % crash, and so detach, if the table is gone

%% An end event may omit metadata of its start event, so the tag values are saved in the process dictionary.
%% Each entry names its plan, because the handlers of several observers may save different fields of one span.
known({start, Span, Fields}, Plan, Metadata) ->
    {_, Values} = take(Fields, Metadata, most(event), []),
    put(heliograph, lists:sublist([{{Plan, Span}, context(Metadata), lists:reverse(Values)} | begun()], 16)),
    [];
known({stop, Span}, Plan, Metadata) ->
    {Values, Others} = recall({Plan, Span}, context(Metadata), begun()),
    put(heliograph, Others),
    Values;
known('', _, _) -> [].

begun() -> case get(heliograph) of undefined -> []; Begun -> Begun end.

context(#{telemetry_span_context := Context}) -> Context;
context(_) -> ''.

recall(Span, Context, [{Span, Own, Values} | Rest]) when Context =:= Own; Context =:= '' -> {Values, Rest};
recall(Span, Context, [Other | Rest]) ->
    {Values, Others} = recall(Span, Context, Rest),
    {Values, [Other | Others]};
recall(_, _, []) -> {[], []}.

group({Number, Tags, Tests, Inverted, Metrics, Blank, Most}, Measurements, Metadata, Known, Table) ->
    case passes(Tests, Metadata, Known) =/= Inverted andalso steps(Metrics, Measurements) of
        [_ | _] = Steps ->
            Key = [Number | [tag(Field, Place, Metadata, Known) || {Field, Place} <- Tags]],
            add(Table, Key, [set(2, erlang:monotonic_time(millisecond)) | Steps], Blank, Most);
        _ -> none
    end.

passes([{Field, Place, Values} | Rest], Metadata, Known) ->
    lists:member(tag(Field, Place, Metadata, Known), Values) andalso passes(Rest, Metadata, Known);
passes([], _, _) -> true.

tag({text, Key, []}, _, Metadata, _) when is_binary(map_get(Key, Metadata)), byte_size(map_get(Key, Metadata)) =< 64 ->
    map_get(Key, Metadata); % fast path for short strings
tag(Field, Place, Metadata, Known) ->
    case take([Field], Metadata, 2 * most(text), []) of
        {_, [Absent]} when Place > 0, Known =/= [], Absent =:= '' orelse Absent =:= nil orelse Absent =:= undefined ->
            lists:nth(Place, Known);
        {_, [Value]} -> Value
    end.

%% Returns the ets:update_counter operations that record the measurements in a row.
steps([{counter, Position, [], _, _} | Rest], Measurements) -> [{Position, 1} | steps(Rest, Measurements)];
steps([{Kind, Position, Path, Shift, Bounds} | Rest], Measurements) ->
    case whole(find(Path, Measurements), Shift) of
        Value when not is_integer(Value); Value < 0, Kind =/= sum, Kind =/= last, Kind =/= counter -> steps(Rest, Measurements);
        _ when Kind =:= counter -> [{Position, 1} | steps(Rest, Measurements)];
        Value when Kind =:= last -> [{Position, 1}, set(Position + 1, Value) | steps(Rest, Measurements)];
        Value when Kind =:= sum; Kind =:= total -> [{Position, 1}, {Position + 1, Value} | steps(Rest, Measurements)];
        Value ->
            Bucket = bucket(Value, Bounds, 0, tuple_size(Bounds)),
            % Update the count, the sum, the minimum, the negated maximum and the bucket.
            [{Position, 1}, {Position + 1, Value}, {Position + 2, 0, Value, Value}, {Position + 3, 0, -Value, -Value},
             {Position + 4 + Bucket, 1} | steps(Rest, Measurements)]
    end;
steps([], _) -> [].

%% Converts a number to fixed point with `Shift` fractional bits. With 100 bits, realistic values are exact.
whole(Value, 0) when is_integer(Value), Value < 1 bsl 63, Value > -(1 bsl 63) -> Value;
whole(Value, Shift) when is_integer(Value), Value < 1 bsl 63, Value > -(1 bsl 63) -> Value bsl Shift;
whole(Value, Shift) when is_float(Value), Value < 1.0e200, Value > -1.0e200 -> round(Value * (1 bsl Shift));
whole(_, _) -> none.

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

add(Table, [Number | Tags] = Key, Steps, Blank, Most) ->
    try ets:update_counter(Table, Key, Steps)
    catch error:badarg ->
        Rows = ets:update_counter(Table, {rows, Number}, {2, 1}, {{rows, Number}, 0}),
        New = case Rows =< Most andalso ets:info(Table, memory) * erlang:system_info(wordsize) < most(counts) of
            true -> [Number | [if is_binary(Tag) -> binary:copy(Tag); true -> Tag end || Tag <- Tags]];
            false -> {beyond, Number}
        end,
        ets:update_counter(Table, New, Steps, setelement(1, Blank, New))
    end.

%% -- The relay -------------------------------------------------------------------------------------------------

%% Starts a relay. `Events` is a list of {Event, {Number, Step, Numbers, Fields}}, where `Step` is 1 for the start
%% of a span and -1 for its end. `Exporter` is '', or a label and whether the exporter must be the only one. Also
%% returns how many events earlier observers had not handled, and how many they had not exported.
start(Us, Id, Name, Events, Credit, Exporter) ->
    Starter = self(),
    {Relay, Monitor} = spawn_monitor(fun() -> relay(Starter, Us, Id, Name, Events, Credit, Exporter) end),
    receive
        {Relay, attached, Unhandled, Unexported} ->
            demonitor(Monitor, [flush]),
            {ok, Relay, Unhandled, Unexported};
        {'DOWN', Monitor, _, _, Reason} -> {error, Reason}
    end.

relay(Starter, Us, Id, Name, Events, Granted, Exporter) ->
    process_flag(max_heap_size, #{size => most(heap), kill => true, error_logger => false}),
    put(notes, []),
    put(watched, 0),
    watch(Us),
    Name =:= '' orelse whereis(Name) =:= undefined orelse exit(observed),
    Name =:= '' orelse register(Name, self()),
    Life = ets:new(heliograph, []),
    ets:insert(Life, {title, exporter(Exporter)}),
    Credit = atomics:new(4, []),
    atomics:put(Credit, ?EVENTS, Granted),
    atomics:put(Credit, ?BYTES, most(waiting)),
    Plan = plan(Events),
    #{left := Left} = persistent_term:get(Plan),
    Handler = attach(fun heliograph_tap:event/4, Events, {Plan, Credit, self(), Life}),
    {Unhandled, Unexported} = {atomics:exchange(Left, 1, 0), atomics:exchange(Left, 2, 0)},
    atomics:put(Credit, ?UNEXPORTED, Unhandled + Unexported), % until the observer has reported them
    Starter ! {self(), attached, Unhandled, Unexported},
    Untold = loop(Us, Id, Handler, Credit, 0, 0, 0),
    detach(Handler),
    % Credit is returned for each handled event, so the missing credit is for events in flight or dropped.
    atomics:add(Left, 1, Granted - atomics:get(Credit, ?EVENTS) + Untold),
    atomics:add(Left, 2, atomics:get(Credit, ?UNEXPORTED)).

%% The registered name acts as a lock, so that only one of two exclusive exporters can start.
exporter('') -> '';
exporter({Title, Alone}) ->
    First = try register(heliograph_exporter, self()) catch error:badarg -> false end,
    Alone =:= false orelse First andalso exporters() =:= [] orelse exit(observed),
    Title.

%% Returns the relay and the label of each exporter that observes this node.
exporters() ->
    Handlers = try telemetry:list_handlers(?OURS) catch _:_ -> [] end,
    lists:usort([{Relay, Title} || #{config := {_, _, Relay, Life}} <- Handlers, Title <- title(Life), Title =/= '']).

title(Life) -> try [ets:lookup_element(Life, title, 2)] catch error:badarg -> [] end.

%% The plan is a persistent term, so handlers read it without copying. It is never erased, because that would
%% make the node scan all of its processes. The next observer with the same catalogs reuses it.
plan(Events) ->
    Plan = {heliograph, binary:decode_unsigned(erlang:md5(term_to_binary({?MODULE, Events}))) band (1 bsl 56 - 1)},
    persistent_term:get(Plan, none) =:= none andalso persistent_term:put(Plan, (maps:from_list(Events))#{left => atomics:new(2, [])}),
    Plan.

%% Attaches a handler and schedules the first `look`, which checks that it is still attached.
attach(Function, Events, Config) ->
    Handler = {{heliograph, self()}, [?OURS | [Event || {Event, _} <- Events]], Function, Config},
    case attached(Handler) of
        true -> erlang:send_after(?LOOKING, self(), look), put(attached, erlang:system_time()), Handler;
        Reason -> exit(Reason)
    end.

attached({Id, Names, Function, Config}) ->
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
look({Id, _, _, _} = Handler) ->
    erlang:send_after(?LOOKING, self(), look),
    Now = erlang:system_time(),
    There = try [Id || #{id := Each} <- telemetry:list_handlers(?OURS), Each =:= Id] catch _:_ -> [] end,
    case There =/= [] orelse attached(Handler) of
        true when There =/= [] -> put(attached, Now), [];
        true -> [{unseen, put(attached, Now), Now}];
        _ -> [{unseen, get(attached), ''}]
    end;
look(stopped) -> [].

%% `Flight` is the number of unacknowledged bytes, `Lost` the number of dropped events, and `Told` the number of
%% drops that the observer knows about. Drops are sent as totals, because a busy connection may reject a message.
%% When the observer disconnects, returns the number of drops that it wasn't told about.
loop(Us, Id, Handler, Credit, Flight, Lost, Told) ->
    receive
        {event, _, _, _, _, _} = Event ->
            Until = erlang:monotonic_time(millisecond) + ?GATHERING,
            {Events, Size, Less} = gather(Event, Credit, most(flight) - Flight, Until, [], 0, 0),
            Refused = Less + atomics:exchange(Credit, ?REFUSED, 0),
            Drops = drops(Credit, Lost + Refused),
            case send(Us, Id, Drops, Events) of
                ok ->
                    loop(Us, Id, Handler, Credit, Flight + Size, Lost + Refused + grant(Credit, Refused), Drops);
                _ ->
                    Gone = Refused + length(Events),
                    loop(Us, Id, Handler, Credit, Flight, Lost + Gone + grant(Credit, Gone), Told)
            end;
        {credit, Number, Bytes, Unexported} ->
            atomics:put(Credit, ?UNEXPORTED, Unexported),
            Now = Lost + grant(Credit, Number),
            loop(Us, Id, Handler, Credit, Flight - Bytes, Now, tell(Us, Id, drops(Credit, Now), Told));
        {'DOWN', _, _, Us, _} -> Lost - Told;
        {nodedown, _} -> Lost - Told;
        {'DOWN', _, _, Pid, Reason} ->
            put(watched, get(watched) - 1),
            note(Us, Id, Told, [{ended, name(Pid), erlang:system_time(), class(Reason, 8)} || erase(Pid) =/= undefined]),
            loop(Us, Id, Handler, Credit, Flight, Lost, Told);
        look ->
            note(Us, Id, Told, look(Handler)),
            Refused = atomics:exchange(Credit, ?REFUSED, 0),
            Now = Lost + Refused + grant(Credit, Refused),
            % An empty batch prompts the observer to report its export progress.
            atomics:get(Credit, ?UNEXPORTED) =:= 0 orelse send(Us, Id, Told, []),
            garbage_collect(), % release the memory used by a burst
            loop(Us, Id, Handler, Credit, Flight, Now, tell(Us, Id, drops(Credit, Now), Told));
        stop -> detach(Handler), self() ! stopped, loop(Us, Id, stopped, Credit, Flight, Lost, Told);
        stopped -> send(Us, Id, drops(Credit, Lost), stopped), exit(normal); % after all queued events
        _ -> loop(Us, Id, Handler, Credit, Flight, Lost, Told)
    end.

%% Grants credit for `Number` events, and returns how many events were dropped since the credit ran out.
grant(Credit, Number) ->
    Left = atomics:get(Credit, ?EVENTS),
    case atomics:compare_exchange(Credit, ?EVENTS, Left, max(Left, 0) + Number) of
        ok -> max(-Left, 0);
        _ -> grant(Credit, Number)
    end.

drops(Credit, Lost) -> Lost + max(-atomics:get(Credit, ?EVENTS), 0).

tell(_, _, Told, Told) -> Told;
tell(Us, Id, Drops, Told) ->
    case send(Us, Id, Drops, []) of
        ok -> Drops;
        _ -> Told
    end.

%% Sends notices other than events. Those that the connection rejects are retried with the next call.
note(Us, Id, Told, New) ->
    Notes = get(notes) ++ New,
    put(notes, case Notes =:= [] orelse send(Us, Id, Told, {notes, Notes}) of
        true -> [];
        ok -> [];
        _ -> [Note || Note <- Notes, element(3, Note) =/= '']
    end).

%% Batches events until the message is full or the batching delay has passed.
gather({event, Number, Step, Pids, Cost, Values}, Credit, Room, Until, Events, Size, Refused) ->
    atomics:add(Credit, ?BYTES, Cost),
    step(Step, hd(Pids)),
    Event = term_to_binary({Number, names(Pids), lists:reverse(Values)}),
    New = Size + byte_size(Event),
    Full = New >= most(message),
    if
        New > Room -> more(Credit, Room, Until, Events, Size, Refused + 1);
        Full -> {lists:reverse(Events, [Event]), New, Refused};
        true -> more(Credit, Room, Until, [Event | Events], New, Refused)
    end.

more(Credit, Room, Until, Events, Size, Refused) ->
    receive {event, _, _, _, _, _} = Event -> gather(Event, Credit, Room, Until, Events, Size, Refused)
    after max(0, Until - erlang:monotonic_time(millisecond)) -> {lists:reverse(Events), Size, Refused} end.

names([Pid]) -> name(Pid);
names(Pids) -> [name(Pid) || Pid <- Pids].

name(Pid) -> list_to_binary(pid_to_list(Pid)).

%% Monitors a process while it has open spans, because they will never end if it exits.
step(0, _) -> none;
step(Step, Pid) ->
    case {get(Pid), get(watched)} of
        {undefined, Watched} when Step =:= 1, Watched < ?WATCHED ->
            put(watched, Watched + 1),
            put(Pid, {monitor(process, Pid), 1});
        {undefined, _} -> none;
        {{Monitor, Open}, Watched} when Open + Step =:= 0 ->
            demonitor(Monitor, [flush]),
            put(watched, Watched - 1),
            erase(Pid);
        {{Monitor, Open}, _} -> put(Pid, {Monitor, Open + Step})
    end.

watch(Us) when is_pid(Us) -> monitor(process, Us);
watch({Node, _}) -> partisan:monitor_node(Node, true).

send(Us, Id, Drops, Events) -> send(Us, Id, Drops, Events, [nosuspend, noconnect]).

send(Us, Id, Drops, Events, Options) when is_pid(Us) ->
    erlang:send(Us, {heliograph, Id, Drops, Events}, Options);
send({Node, Name}, Id, Drops, Events, _) ->
    partisan:forward_message(Node, Name, {heliograph, Id, Drops, Events}, #{}).

%% -- The keeper ------------------------------------------------------------------------------------------------

%% Starts a keeper, or reuses that of an earlier observer, and returns its registered name. Send it
%% `{counts, Us, Id, Since}` to request the rows that have changed since a given time.
counting(Events) ->
    {_, Digest} = Plan = plan(Events),
    Name = list_to_atom("heliograph_" ++ integer_to_list(Digest, 36)),
    Starter = self(),
    {Keeper, Monitor} = spawn_monitor(fun() ->
        whereis(Name) =:= undefined andalso (catch register(Name, self())) =:= true andalso keeper(Starter, Plan, Events)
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
    [Keeper ! unneeded || #{config := {_, _, Keeper}, id := {heliograph, Keeper}} <- telemetry:list_handlers(?OURS), Keeper =/= self()],
    monitor(process, telemetry_handler_table),
    Starter ! {self(), counting},
    keep(Handler, Table, erlang:system_time(), erlang:monotonic_time(second)).

keep(Handler, Table, Begun, Asked) ->
    receive Message ->
        Now = erlang:monotonic_time(second),
        case Message of
            {counts, _, _, _} -> put(asked, Message), changed(Table, Begun, Message), keep(Handler, Table, Begun, Now);
            {'DOWN', _, _, _, _} -> % telemetry has stopped and the node may be next, so push the final counts
                catch changed(Table, Begun, get(asked)),
                keep(Handler, Table, Begun, Asked);
            {exported, Rows} -> % a delta exporter's checkpoint, from which the next exporter continues
                ets:insert(Table, Rows),
                keep(Handler, Table, Begun, Asked);
            look when Now - Asked < ?KEEPING ->
                look(Handler) =:= [] orelse monitor(process, telemetry_handler_table),
                keep(Handler, Table, Begun, Asked);
            unneeded when Now - Asked < ?KEEPING div 10 -> keep(Handler, Table, Begun, Asked);
            _ when Message =:= look; Message =:= unneeded -> detach(Handler), timer:sleep(?LOOKING); % let handlers finish
            _ -> keep(Handler, Table, Begun, Asked)
        end
    end.

%% Sends the rows that have changed since a given time.
changed(_, _, undefined) -> ok;
changed(Table, Begun, {counts, Us, Id, Since}) ->
    Until = erlang:monotonic_time(millisecond),
    pages(ets:select(Table, [{'$1', [{'>=', {element, 2, '$1'}, Since}], ['$1']}], 200), Us, Id),
    send(Us, Id, 0, {counted, Begun, Until}, [noconnect]).

pages({Rows, More}, Us, Id) -> send(Us, Id, 0, Rows, [noconnect]), pages(ets:select(More), Us, Id);
pages('$end_of_table', _, _) -> ok.

%% -- Other calls from the observer -----------------------------------------------------------------------------

%% Detaches the handlers of relays that were killed.
sweep() ->
    [telemetry:detach(Id) || #{id := {heliograph, Relay} = Id} <- telemetry:list_handlers([]), not is_process_alive(Relay)].

%% Returns the processes that have exited. Pids are encoded as binaries, as in events.
dead(Pids) -> [Pid || Pid <- Pids, not is_process_alive(list_to_pid(binary_to_list(Pid)))].

%% Returns the event of each of the application's handlers. Their configs may contain secrets, so they stay here.
handled() -> [Event || #{id := Id, event_name := Event} <- telemetry:list_handlers([]), not is_tap_handler(Id)].

is_tap_handler({heliograph, Pid}) -> is_pid(Pid);
is_tap_handler(_) -> false.

%% Counts the events emitted during `Time` milliseconds, by name. Call tracing also finds events that have no
%% handler. The tracer's heap is limited, and it doesn't start if another tracer is active.
seen(Time) ->
    Function = {telemetry, execute, 3},
    code:ensure_loaded(telemetry),
    case erlang:trace_info(Function, traced) of
        {traced, false} ->
            {_, Monitor} = spawn_monitor(fun() -> trace(Function, Time) end),
            Reason = receive {'DOWN', Monitor, _, _, Said} -> Said end,
            erlang:trace_pattern(Function, false, [local]),
            Reason;
        {traced, _} -> untraceable
    end.

trace(Function, Time) ->
    process_flag(max_heap_size, #{size => 2000000, kill => true, error_logger => false}),
    erlang:trace(all, true, [call, arity]),
    erlang:trace_pattern(Function, [{['$1', '_', '_'], [], [{message, '$1'}]}], [local]),
    erlang:send_after(Time, self(), over), % started last, because setting the pattern is slow on a busy node
    exit({seen, maps:to_list(count(#{}, 100000))}).

count(Counts, 0) -> Counts;
count(Counts, Left) ->
    receive
        {trace, _, call, _, Event} -> count(maps:update_with(Event, fun(N) -> N + 1 end, 1, Counts), Left - 1);
        over -> Counts
    end.

%% Returns the telemetry prefixes of the running Ecto repositories, which are application-specific.
prefixes() ->
    % Without Ecto, the call would search the whole code path, which takes seconds on a busy node.
    There = erlang:module_loaded('Elixir.Ecto.Repo') orelse lists:keymember(ecto, 1, application:which_applications()),
    try [Prefix || There, Repo <- 'Elixir.Ecto.Repo':all_running(), is_atom(Repo),
                   {telemetry_prefix, Prefix} <- Repo:config()]
    catch _:_ -> [] end.
