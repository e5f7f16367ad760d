%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for Ecto's list of running repositories, which a test can replace.
-module('Elixir.Ecto.Repo').
-export([all_running/0]).

all_running() -> persistent_term:get(running_repositories, ['Elixir.Shop.Repo', self()]).
