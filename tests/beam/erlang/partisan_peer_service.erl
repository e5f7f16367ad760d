%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for Partisan's membership. Like the original, it waits forever for a stuck manager.
-module(partisan_peer_service).
-export([members/0]).

members() ->
    case persistent_term:get(manager, responsive) of
        responsive -> {ok, [partisan:node() | maps:keys(persistent_term:get(peers))]};
        stuck -> timer:sleep(infinity);
        crashed -> exit(noproc)
    end.
