%% SPDX-License-Identifier: Apache-2.0
%%
%% Emits events in the form that Phoenix, Ecto, Oban and Finch do.
-module(web).
-export([request/1, failure/0, nested_live_view/0, job/0, call/0]).

execute(Event, Measurements, Metadata) -> telemetry:execute(Event, Measurements, Metadata).

start(Event, Metadata) ->
    execute(Event ++ [start], #{system_time => erlang:system_time()}, Metadata),
    erlang:monotonic_time().

stop(Event, Begun, Metadata) -> stop(Event, Begun, #{}, Metadata).

stop(Event, Begun, Measurements, Metadata) ->
    execute(Event ++ [stop], Measurements#{duration => erlang:monotonic_time() - Begun}, Metadata).

%% A request for an order, handled in a separate process as web servers do.
request(Id) ->
    Self = self(),
    Pid = spawn(fun() -> answer(Id), Self ! {done, self()} end),
    receive {done, Pid} -> ok end.

answer(Id) ->
    Conn = #{'__struct__' => 'Elixir.Plug.Conn', method => <<"GET">>, scheme => http, port => 80,
             host => <<"shop.example">>, request_path => <<"/orders/", Id/binary>>, status => nil,
             req_headers => [{<<"cookie">>, <<"a secret">>}]},
    Route = #{conn => Conn, route => <<"/orders/:id">>, plug => 'Elixir.ShopWeb.OrderController',
              plug_opts => show, path_params => #{<<"id">> => Id}, pipe_through => [browser], log => debug},
    Request = start([phoenix, endpoint], #{conn => Conn, options => []}),
    Dispatch = start([phoenix, router_dispatch], Route),
    query(Id),
    % The endpoint's span ends when the response is sent, before the route's span does.
    stop([phoenix, endpoint], Request, #{conn => Conn#{status := 200}, options => []}),
    stop([phoenix, router_dispatch], Dispatch, Route).

query(Id) ->
    Took = erlang:convert_time_unit(2, millisecond, native),
    execute([shop, repo, query],
            #{total_time => Took, query_time => Took div 2, queue_time => Took div 4,
              decode_time => Took div 4, idle_time => Took},
            #{type => ecto_sql_query, repo => 'Elixir.Shop.Repo', source => <<"orders">>, params => [Id],
              query => <<"SELECT o0.id FROM orders AS o0 WHERE o0.id = $1">>, stacktrace => nil,
              result => {ok, #{'__struct__' => 'Elixir.Postgrex.Result', rows => [[Id]]}}, options => []}).

%% A route that begins a transaction and raises. Ecto then reports no table, and Phoenix wraps the exception.
failure() ->
    Route = #{conn => #{method => <<"GET">>}, route => <<"/fail">>},
    start([phoenix, router_dispatch], Route),
    execute([shop, repo, query], #{total_time => 1},
            #{type => ecto_sql_query, repo => 'Elixir.Shop.Repo', source => nil, query => <<"begin">>, result => {ok, nil}}),
    Reason = #{'__exception__' => true, '__struct__' => 'Elixir.ArgumentError', message => <<"a secret">>},
    Wrapper = #{'__exception__' => true, '__struct__' => 'Elixir.Plug.Conn.WrapperError', reason => Reason, kind => error},
    execute([phoenix, router_dispatch, exception], #{duration => 5}, Route#{kind => error, reason => Wrapper, stacktrace => []}).

%% A live view that another one renders, so it has no URL parameters. Its client then pushes a JSON array.
nested_live_view() ->
    Socket = #{'__struct__' => 'Elixir.Phoenix.LiveView.Socket', view => 'Elixir.ShopWeb.CartLive'},
    Mount = #{socket => Socket, params => not_mounted_at_router, session => #{}, uri => nil},
    stop([phoenix, live_view, mount], start([phoenix, live_view, mount], Mount), Mount),
    Event = #{socket => Socket, event => <<"reorder">>, params => [3, 1, 2]},
    stop([phoenix, live_view, handle_event], start([phoenix, live_view, handle_event], Event), Event).

%% A job that fails.
job() ->
    Job = #{'__struct__' => 'Elixir.Oban.Job', id => 4711, queue => <<"mail">>, attempt => 1, max_attempts => 20,
            worker => <<"Shop.SendInvoice">>, args => #{<<"to">> => <<"ada@shop.example">>}},
    Meta = #{conf => #{'__struct__' => 'Elixir.Oban.Config', name => 'Elixir.Oban'}, job => Job},
    start([oban, job], Meta),
    Reason = #{'__exception__' => true, '__struct__' => 'Elixir.Oban.PerformError',
               message => <<"no such address: ada@shop.example">>},
    execute([oban, job, exception], #{duration => 5, queue_time => 7, memory => 9, reductions => 11},
            Meta#{state => failure, kind => error, reason => Reason, stacktrace => [], result => nil}).

%% A request to another service.
call() ->
    Request = #{'__struct__' => 'Elixir.Finch.Request', scheme => https, host => <<"bank.example">>, port => 443,
                method => <<"POST">>, path => <<"/pay">>, headers => [{<<"authorization">>, <<"a secret">>}],
                body => <<"a secret">>, query => nil},
    Meta = #{name => 'Elixir.Shop.Finch', request => Request},
    Begun = start([finch, request], Meta),
    Received = start([finch, recv], Meta),
    stop([finch, recv], Received, #{idle_time => 3}, Meta#{status => 201, headers => []}),
    stop([finch, request], Begun, Meta#{result => {ok, #{'__struct__' => 'Elixir.Finch.Response', body => <<"a secret">>}}}).
