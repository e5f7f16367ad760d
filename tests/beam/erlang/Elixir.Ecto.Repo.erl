%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for the Ecto function that the tap calls.
-module('Elixir.Ecto.Repo').
-export([all_running/0]).

all_running() -> ['Elixir.Shop.Repo', self()].
