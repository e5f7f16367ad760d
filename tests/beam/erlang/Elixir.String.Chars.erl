%% SPDX-License-Identifier: Apache-2.0
%% A stand-in for Elixir's conversion of a date to a string.
-module('Elixir.String.Chars').
-export([to_string/1]).

to_string(#{year := Year, month := Month, day := Day}) ->
    iolist_to_binary(io_lib:format("~4..0B-~2..0B-~2..0B", [Year, Month, Day])).
