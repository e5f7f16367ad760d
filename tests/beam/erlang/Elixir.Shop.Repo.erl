%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for an application's Ecto repository.
-module('Elixir.Shop.Repo').
-export([config/0]).

config() -> [{telemetry_prefix, [shop, repo]}, {password, <<"a secret">>}].
