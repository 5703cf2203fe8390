#!/usr/bin/env escript
%%! -name example@127.0.0.1 -dist_listen false -start_epmd false -setcookie unused
%% Moves 30 from alice to bob in one transaction, through Scalaris' Erlang API.
%%
%%     kvnode --erlang-listen 127.0.0.1 &
%%     escript examples/erlang_transaction.escript node1@127.0.0.1

main([Name]) ->
    Node = list_to_atom(Name),
    erlang:set_cookie(Node, 'chocolate chip cookie'),
    [{ok}, {ok}] = tx(Node, req_list_commit_each, [[{write, "alice", 100}, {write, "bob", 0}]]),
    transfer(Node, "alice", "bob", 30),
    {[], [{ok, Alice}, {ok, Bob}, {ok}]} = tx(Node, req_list, [[{read, "alice"}, {read, "bob"}, {commit}]]),
    io:format("alice has ~b, bob has ~b~n", [Alice, Bob]).

transfer(Node, From, To, Amount) ->
    {Log, [{ok, Balance}]} = tx(Node, req_list, [[{read, From}]]),
    Balance >= Amount orelse error(insufficient_funds),
    case tx(Node, req_list, [Log, [{write, From, Balance - Amount}, {add_on_nr, To, Amount}, {commit}]]) of
        {[], [_, _, {ok}]} -> ok;
        %% Not applied, so it is safe to start again. After {fail, timeout} it would not be.
        {[], [_, _, {fail, abort, _Keys}]} -> transfer(Node, From, To, Amount)
    end.

tx(Node, Function, Args) ->
    erpc:call(Node, api_tx, Function, Args).
