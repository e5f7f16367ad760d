%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for Partisan's connection table. The persistent term `peers` maps each peer to the channels of its
%% connections, of which it should have three.
-module(partisan_peer_connections).
-export([connections/1, channel/1, is_fully_connected/1]).

connections(Peer) -> [{connection, Channel} || Channel <- maps:get(Peer, persistent_term:get(peers), [])].

channel({connection, Channel}) -> Channel.

is_fully_connected(Peer) -> length(connections(Peer)) =:= 3.
