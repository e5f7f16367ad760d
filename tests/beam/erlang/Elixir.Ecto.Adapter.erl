%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for Ecto's lookup of a running repository, by its process name or its pid.
-module('Elixir.Ecto.Adapter').
-export([lookup_meta/1]).

lookup_meta(stopped) -> error(badarg);
lookup_meta(misconfigured) -> #{repo => 'Elixir.Shop.MissingRepo'};
lookup_meta(archive) -> #{repo => 'Elixir.Shop.Repo', telemetry => {'Elixir.Shop.Repo', debug, [shop, archive, query]}};
lookup_meta(_) -> #{repo => 'Elixir.Shop.Repo'}.
