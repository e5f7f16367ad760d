%% SPDX-License-Identifier: Apache-2.0
%%
%% Waits until an observer's relay has caught up. The relay runs concurrently with the processes that emit
%% events, so no fixed delay is long enough.
-module(await).
-export([monitored/0, exit_reported/1, events_handled/1, idle/1, untracked/2]).

%% Returns once a relay monitors the calling process. The reason of an earlier exit is reported as `noproc`.
monitored() ->
    Self = self(),
    until(fun() -> is_tracked(Self) end).

%% Returns once a process that calls `monitored/0` has exited, and the relay has received its exit reason.
exit_reported(Pid) ->
    until(fun() -> not is_process_alive(Pid) andalso not is_tracked(Pid) end).

%% Returns once the observer has handled all events, which restores the relay's initial credit.
events_handled(InitialCredit) ->
    {_, Credit, _, _} = handler_config(),
    until(fun() -> atomics:get(Credit, 1) =:= InitialCredit end).

%% Returns once a relay has received all events so far, or has exited.
idle(Relay) ->
    Idle = [{message_queue_len, 0}, {status, waiting}],
    until(fun() -> lists:member(process_info(Relay, [message_queue_len, status]), [Idle, undefined]) end).

%% Returns once a relay doesn't monitor a process.
untracked(Relay, Pid) ->
    until(fun() -> not is_tracked(Relay, Pid) end).

is_tracked(Pid) ->
    {_, _, Relay, _} = handler_config(),
    is_tracked(Relay, Pid).

is_tracked(Relay, Pid) ->
    case process_info(Relay, dictionary) of
        {dictionary, Tracked} -> lists:keymember(Pid, 1, Tracked);
        undefined -> false
    end.

%% The config of the only handler that forwards events.
handler_config() ->
    [Config] = [Config || #{config := {_, _, _, _} = Config} <- telemetry:list_handlers([heliograph])],
    Config.

until(Condition) ->
    case Condition() of
        true -> ok;
        false -> timer:sleep(2), until(Condition)
    end.
