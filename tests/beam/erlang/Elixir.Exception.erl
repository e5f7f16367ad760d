%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for Elixir's formatting of an exception that has no `message` field.
-module('Elixir.Exception').
-export([message/1]).

message(#{sku := Sku}) -> <<"no ", Sku/binary>>.
