%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for the name of a Partisan node, which needn't be its Erlang node name.
-module(partisan).
-export([node/0]).

node() -> 'n1@host'.
