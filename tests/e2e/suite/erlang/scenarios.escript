%% Scenarios for erlang_clients.rs: escript scenarios.escript SCENARIO COOKIE NODE ARGS
-mode(compile).

-define(IS(Pattern, Expression),
        (fun() ->
             case Expression of
                 Pattern -> ok;
                 Other__ -> io:format("line ~b: unexpected ~P~n", [?LINE, Other__, 60]), halt(1)
             end
         end)()).
-define(REFUSED(Code), {badrpc, {'EXIT', {kvnode, Code, not_done, _}}}).

main([Scenario, Cookie, Name | Args]) ->
    erlang:set_cookie(node(), list_to_atom(Cookie)),
    N = list_to_atom(Name),
    case Scenario of
        "functions" -> [F(N) || F <- [fun envelopes/1, fun values/1, fun numbers/1, fun lists/1, fun parts/1,
                                      fun transactions/1, fun limits/1, fun admin/1]];
        "ping" -> ?IS(pong, net_adm:ping(N)), ?IS({ok}, tx(N, write, ["k", 1]));
        "stop" -> ?IS(ok, rpc:call(N, scalaris, process, [["stop"]]));
        "ring" -> ring(N, Args);
        "permissions" -> permissions(N, Args)
    end,
    halt(0).

tx(N, Function, Args) -> rpc:call(N, api_tx, Function, Args).

one(N, Request) -> [Result] = tx(N, req_list_commit_each, [[Request]]), Result.

%% Retries until the function returns true, for up to a minute.
eventually(F) -> eventually(F, erlang:monotonic_time(second) + 60).
eventually(F, Deadline) ->
    F() orelse (erlang:monotonic_time(second) < Deadline andalso begin timer:sleep(50), eventually(F, Deadline) end).

parallel(Funs) ->
    Monitors = [spawn_monitor(F) || F <- Funs],
    [receive {'DOWN', Ref, process, _, Reason} -> ?IS(normal, Reason) end || {_, Ref} <- Monitors].

envelopes(N) ->
    ?IS(pong, net_adm:ping(N)),
    ?IS(pang, net_adm:ping(list_to_atom("other" ++ atom_to_list(N)))),
    ?IS(6, erpc:call(N, lists, sum, [[1, 2, 3]])),
    ?IS(3.5, rpc:block_call(N, lists, sum, [[1, 2.5]])),
    ?IS({[3], []}, rpc:multicall([N], api_rt, get_replication_factor, [])),
    rpc:cast(N, api_tx, write, ["cast", 1]),
    ?IS(true, eventually(fun() -> tx(N, read, ["cast"]) =:= {ok, 1} end)),
    ?IS({badrpc, {'EXIT', {undef, [{erlang, node, [], []}]}}}, rpc:call(N, erlang, node, [])),
    ?IS({badrpc, {'EXIT', {undef, [{api_tx, read, [], []}]}}}, rpc:block_call(N, api_tx, read, [])),
    Request = spawn_request(N, erlang, node, [], []),
    ?IS(notsup, receive {spawn_reply, Request, error, Why} -> Why end),
    ?IS(?REFUSED('KV-REQ-001'), tx(N, read, [key])).

values(N) ->
    Terms = [true, null, four, 'grüß €', 0, -1, 1 bsl 200, -(1 bsl 3000), 1.5, "", "text", "grüß €", [0, 1], [-1], [1000, 2000],
             lists:duplicate(70000, $x), <<>>, <<1, 2>>, <<1:3>>, {}, {1, 2, 3, four}, [a | b], #{k => [1], 2 => {x}},
             [[], "a", [[1.0]], {x}], self(), make_ref(), fun lists:sum/1, {array, [1]}, {struct, [{"a", [1.5]}]},
             {struct, [{"a", 1}, {"a", 2}]}, {struct, [{"erlang_term", term_to_binary(1)}]}, list_to_tuple(lists:seq(1, 300))],
    Pack = fun(T) when is_atom(T); is_number(T) -> T; (T) -> term_to_binary(T, [compressed]) end,
    Unpack = fun({ok, B}) when is_binary(B) -> {packed, binary_to_term(B)}; ({ok, T}) -> {bare, T} end,
    [begin
         ?IS({ok}, tx(N, write, ["value", T])),
         ?IS({ok, T}, tx(N, read, [<<"value">>])),
         ?IS({ok}, rpc:call(N, api_txc, test_and_set, ["value", Pack(T), Pack(T)])),
         Form = if is_atom(T); is_number(T) -> bare; true -> packed end,
         ?IS({Form, T}, Unpack(rpc:call(N, api_txc, read, ["value"])))
     end || T <- Terms],
    ?IS({ok}, tx(N, write, ["object", {struct, [{b, null}, {"a", {array, [1, "two"]}}]}])),
    ?IS({ok, {struct, [{"a", {array, [1, "two"]}}, {"b", null}]}}, tx(N, read, ["object"])),
    ?IS({ok, 3, [ok, ok, ok]}, rpc:call(N, api_rdht, delete, ["value"])),
    ?IS({ok, 0, [undef, undef, undef]}, rpc:call(N, api_rdht, delete, ["value", 5000])).

numbers(N) ->
    parallel([fun() -> ?IS({ok}, tx(N, add_on_nr, ["sum", 1])) end || _ <- lists:seq(1, 600)]),
    ?IS({ok, 600}, tx(N, read, ["sum"])),
    ?IS({fail, {key_changed, 600}}, tx(N, test_and_set, ["sum", 600.0, 0])),
    ?IS({ok}, tx(N, add_on_nr, ["sum", 0.5])),
    ?IS({ok, 600.5}, tx(N, read, ["sum"])),
    ?IS({fail, not_a_number}, tx(N, add_on_nr, ["sum", "1"])),
    ?IS({fail, not_a_number}, tx(N, add_on_nr, ["object", 1])),
    ?IS({fail, not_found}, tx(N, test_and_set, ["absent", 1, 2])).

lists(N) ->
    ?IS({ok}, tx(N, add_del_on_list, ["list", ["a", {b}, "a", 1, 1.0], []])),
    ?IS({ok}, tx(N, add_del_on_list, ["list", [c], ["a", {b}, 1.0, absent]])),
    ?IS({ok, [c, "a", 1]}, tx(N, read, ["list"])),
    ?IS({fail, not_a_list}, tx(N, add_del_on_list, ["list", a, []])),
    ?IS({fail, not_a_list}, tx(N, add_del_on_list, ["sum", [a], []])),
    %% An edited string is stored as a list of integers, which must still equal the string.
    ?IS({ok}, tx(N, write, ["text", "BC"])),
    ?IS({ok}, tx(N, add_del_on_list, ["text", "A", "C"])),
    ?IS({_, [{ok}, {ok, "x"}]}, tx(N, req_list, [[{test_and_set, "text", "AB", "x"}, {read, "text"}]])),
    ?IS({ok}, tx(N, test_and_set, ["text", "AB", []])),
    ?IS({ok}, tx(N, add_del_on_list, ["text", [x], []])),
    ?IS({ok, [x]}, tx(N, read, ["text"])).

parts(N) ->
    List = [a, b, c, d],
    ?IS({ok}, tx(N, write, ["parts", List])),
    [?IS({ok, {Part, 4}}, one(N, {read, "parts", {sublist, Start, Length}}))
     || {Start, Length, Part} <- [{1, 2, [a, b]}, {3, 9, [c, d]}, {-1, -2, [d, c]}, {-2, 1, [c]}, {2, -9, [b, a]}, {2, 0, []},
                                  {5, 1, []}, {9, -1, [d]}, {-9, 1, [a]}, {-5, -1, []}, {1, 1 bsl 80, List}]],
    Drawn = [one(N, {read, "parts", random_from_list}) || _ <- lists:seq(1, 200)],
    ?IS(List, lists:usort([Item || {ok, {Item, 4}} <- Drawn])),
    ?IS({ok}, tx(N, write, ["word", "grüß"])),
    ?IS({ok, {"ßü", 4}}, one(N, {read, "word", {sublist, -1, -2}})),
    [{ok, Packed}] = rpc:call(N, api_txc, req_list_commit_each, [[{read, "parts", {sublist, 1, 1}}]]),
    ?IS({[a], 4}, binary_to_term(Packed)),
    ?IS({ok}, tx(N, write, ["empty", []])),
    ?IS([{fail, empty_list}, {fail, not_a_list}, {fail, not_found}],
        tx(N, req_list_commit_each, [[{read, Key, random_from_list} || Key <- ["empty", "sum", "absent"]]])),
    ?IS({[], [{fail, not_found}, {ok}, {fail, abort, ["absent"]}]},
        tx(N, req_list, [[{read, "absent", {sublist, 1, 1}}, {write, "parts", 0}, {commit}]])),
    ?IS(?REFUSED('KV-REQ-001'), tx(N, req_list, [[{read, "parts", {sublist, 0, 1}}]])).

transactions(N) ->
    {Log1, {fail, not_found}} = tx(N, read, [tx(N, new_tlog, []), "x"]),
    {Log2, {ok}} = tx(N, write, [Log1, "y", [1, 2, x]]),
    {Log3, [{ok}, {ok, {[1], 3}}]} = tx(N, req_list, [Log2, [{add_on_nr, "x", 5}, {read, "y", {sublist, 1, 1}}]]),
    ?IS([{_, "x", _}, {_, "y", _}], Log3),
    ?IS({fail, not_found}, tx(N, read, ["y"])),
    ?IS({ok}, tx(N, commit, [lists:reverse(Log3)])),
    ?IS([{ok, 5}, {ok, [1, 2, x]}], tx(N, req_list_commit_each, [[{read, "x"}, {read, "y"}]])),
    {Stale, [{ok, 5}, {ok}]} = tx(N, req_list, [[{read, "x"}, {write, "y", lost}]]),
    ?IS({ok}, tx(N, write, ["x", 6])),
    ?IS({[], [{fail, abort, ["x"]}]}, tx(N, req_list, [Stale, [{commit}]])),
    ?IS({ok, [1, 2, x]}, tx(N, read, ["y"])),
    ?IS(?REFUSED('KV-TX-002'), tx(N, commit, [[{0, "x", <<"foreign">>}]])).

limits(N) ->
    erlang:monitor_node(N, true),
    Bytes = fun(MiB) -> binary:copy(<<0>>, MiB bsl 20) end,
    ?IS(?REFUSED('KV-VAL-001'), tx(N, write, ["large", Bytes(6)])),
    ?IS(?REFUSED('KV-VAL-001'), rpc:block_call(N, api_tx, write, ["large", Bytes(6)])),
    ?IS(?REFUSED('KV-VAL-001'), rpc:call(N, api_txc, write, ["large", term_to_binary(Bytes(6), [compressed])])),
    ?IS([{fail, {kvnode, 'KV-VAL-001', not_done, _}}, {ok}],
        tx(N, req_list_commit_each, [[{write, "large", Bytes(2)}, {write, "small", 1}]])),
    ?IS(?REFUSED('KV-VAL-002'), tx(N, write, ["deep", lists:foldl(fun(_, T) -> [T] end, x, lists:seq(1, 5000))])),
    ?IS(?REFUSED('KV-REQ-002'), tx(N, req_list, [lists:duplicate(1001, {read, "x"})])),
    ?IS(connected, receive {nodedown, N} -> down after 0 -> connected end).

admin(N) ->
    Vm = fun(Function, Args) -> rpc:call(N, api_vm, Function, Args) end,
    ?IS(N, proplists:get_value(erlang_node, Vm(get_info, []))),
    ?IS([{latency_avg, [{_, _} | _]}, {latency_stddev, [_ | _]}], rpc:call(N, api_monitor, get_node_performance, [])),
    ?IS({1, ok}, {rpc:call(N, admin, number_of_nodes, []), rpc:call(N, admin, check_ring_deep, [])}),
    {ok, Entries} = rpc:call(N, api_dht_raw, range_read, [0, 0]),
    ?IS([{_, 600.5, false, 0, _} | _], [Entry || {_, 600.5, _, _, _} = Entry <- Entries]),
    ?IS(no_partner_found, Vm(shutdown_vm, [])),
    [First] = Vm(get_nodes, []),
    ?IS(?REFUSED('KV-REQ-003'), Vm(kill_node, [First])),
    {[Added], []} = Vm(add_nodes, [1]),
    ?IS({[First], ["absent"]}, Vm(shutdown_nodes_by_name, [[First, "absent"]])),
    ?IS([Added], Vm(get_nodes, [])),
    ?IS(true, eventually(fun() -> tx(N, read, ["sum"]) =:= {ok, 600.5} end)).

%% Moves one unit from "from" to "to". A transaction that is known not to be applied is retried.
transfer(N) ->
    case tx(N, req_list, [[{add_on_nr, "from", -1}, {add_on_nr, "to", 1}]]) of
        {Log, [{ok}, {ok}]} ->
            case tx(N, commit, [Log]) of
                {ok} -> applied;
                {fail, abort, _} -> transfer(N);
                {fail, timeout} -> unknown
            end;
        {_, [_, _]} -> transfer(N)
    end.

ring(A, [PidA, NameB, _, NameC, PidC]) ->
    [B, C] = [list_to_atom(Name) || Name <- [NameB, NameC]],
    ?IS([B, C], lists:sort([Name || {Name, {127, _, _, _}, 14195, 8000} <- rpc:call(A, api_vm, get_other_vms, [9])])),
    Parent = self(),
    parallel([fun() -> Parent ! {transfer, transfer(N)} end || N <- [A, B, C], _ <- lists:seq(1, 5)]),
    Applied = length([ok || _ <- lists:seq(1, 15), receive {transfer, Outcome} -> Outcome =:= applied end]),
    ?IS(true, eventually(fun() ->
        case tx(B, req_list, [[{read, "from"}, {read, "to"}, {commit}]]) of
            {[], [{ok, From}, {ok, To}, {ok}]} -> From =:= -To andalso To >= Applied andalso To =< 15;
            _ -> false
        end
    end)),
    ?IS(true, eventually(fun() ->
        {Status, Replicas} = rpc:call(A, api_dht_raw, range_read, [0, 0]),
        {Status, length(Replicas)} =:= {ok, 6}
    end)),
    %% A log outlives the node that made it.
    {Log, [{ok}, {ok}]} = tx(A, req_list, [[{write, "p", 1}, {write, "q", 2}]]),
    os:cmd("kill -9 " ++ PidA),
    ?IS(true, eventually(fun() -> tx(A, read, ["p"]) =:= {badrpc, nodedown} end)),
    ?IS(true, eventually(fun() ->
        tx(B, commit, [Log]),
        tx(C, req_list_commit_each, [[{read, "p"}, {read, "q"}]]) =:= [{ok, 1}, {ok, 2}]
    end)),
    os:cmd("kill -9 " ++ PidC),
    ?IS(true, eventually(fun() -> net_adm:ping(C) =:= pang end)),
    ?IS(true, lists:member(tx(B, write, ["p", 3]), [{fail, timeout}, {fail, abort, ["p"]}])),
    ?IS({fail, timeout}, tx(B, read, ["p"])).

permissions(N, [UsersFile]) ->
    ?IS({ok}, tx(N, write, ["app/k", 1])),
    ?IS({fail, not_found}, tx(N, read, ["shared/k"])),
    ?IS(?REFUSED('KV-ACC-003'), tx(N, write, ["shared/k", 1])),
    ?IS(?REFUSED('KV-ACC-003'), tx(N, read, ["other"])),
    ?IS({fail, {kvnode, 'KV-ACC-003', not_done, _}}, one(N, {read, "other", random_from_list})),
    ?IS(?REFUSED('KV-ACC-003'), tx(N, req_list_commit_each, [[{write, "app/k", 2}, {write, "shared/k", 2}]])),
    {Log, [{ok}, {ok}]} = tx(N, req_list, [[{write, "app/k", 3}, {write, "shared/k", 3}]]),
    ?IS(?REFUSED('KV-ACC-003'), tx(N, commit, [Log])),
    ?IS({ok, 1}, tx(N, read, ["app/k"])),
    ?IS({ok, 3, _}, rpc:call(N, api_rdht, delete, ["app/k"])),
    [?IS(?REFUSED('KV-ACC-003'), rpc:call(N, Module, Function, Args))
     || {Module, Function, Args} <- [{api_rdht, delete, ["shared/k"]}, {api_vm, get_info, []}, {api_vm, add_nodes, [1]},
                                     {api_vm, kill_vm, []}, {scalaris, process, [["stop"]]}, {api_dht_raw, range_read, [0, 0]}]],
    ok = file:write_file(UsersFile, "[users.other]\ncertificates = [\"other\"]\n"),
    ?IS(true, eventually(fun() -> case tx(N, read, ["app/k"]) of ?REFUSED('KV-ACC-002') -> true; _ -> false end end)).
