%% Comparison benchmark for distributed Erlang, with the same command line, workloads and output as
%% src/lib.rs.
-module(bench).
-behaviour(gen_server).

-export([main/1]).
-export([init/1, handle_call/3, handle_cast/2]).

-define(TELLS, 1000000).
-define(ASKS, 20000).
-define(TEXT_BYTES, 92).
-define(WINDOW, 64).
-define(MANY_ACTORS, 10000).
%% The number of notes per clock sample.
-define(CLOCK_SAMPLE_INTERVAL, 64).
%% In milliseconds. The first three values match src/arrivals.rs.
-define(POLL_INTERVAL, 10).
-define(IDLE_TIMEOUT, 5000).
-define(DRAIN_TIMEOUT, 60000).
-define(ASK_TIMEOUT, 10000).

main(["receive", Workload]) ->
    Notes = [spawn_link(fun() -> notes() end) || _ <- lists:seq(1, actors(Workload))],
    persistent_term:put(notes, Notes),
    {ok, _} = gen_server:start_link({local, echo}, ?MODULE, [], []),
    {ok, Listener} = gen_tcp:listen(0, [{ip, {127, 0, 0, 1}} | options()]),
    {ok, Port} = inet:port(Listener),
    io:format("~s 127.0.0.1:~b~n", [node(), Port]),
    spawn_link(fun() -> serve(Listener, Notes) end),
    halt_on_eof();
main(["send", Address, ControlAddress, Workload]) ->
    Node = list_to_atom(Address),
    true = net_kernel:connect_node(Node),
    [_, Port] = string:split(ControlAddress, ":"),
    {ok, Control} = gen_tcp:connect({127, 0, 0, 1}, list_to_integer(Port), options()),
    io:format("~s~n", [run(Workload, Node, Control)]),
    halt(0).

actors("many") -> ?MANY_ACTORS;
actors(_) -> 1.

%% The echo server.

init([]) -> {ok, none}.

handle_call({note, _, _} = Note, _From, State) -> {reply, Note, State}.

handle_cast(_, State) -> {noreply, State}.

%% The sending side.

run(Workload, Node, Control) when Workload =:= "tells"; Workload =:= "many" ->
    Notes = erpc:call(Node, persistent_term, get, [notes]),
    Actors = length(Notes),
    %% Send one tell to each actor first, as for the other libraries, so that connection setup is
    %% not measured.
    request(Control, io_lib:format("begin ~b", [Actors])),
    tell(Notes, 0, 1),
    [Actors | _] = report(Control),
    request(Control, io_lib:format("begin ~b", [?TELLS])),
    Before = cpu(),
    %% Send from a separate process with its own heap, as an application would.
    run_concurrently(1, fun() -> tell(Notes, 0, ?TELLS div Actors) end),
    [Arrived, Lost, Reordered, StepsBack, Duplicates, Timed, Nanos, Cpu] = report(Control),
    Used = cpu() - Before,
    Each = fun(Time) -> Time div max(1, Arrived) end,
    io_lib:format(
        "sent=~b arrived=~b rate=~b lost=~b disorder=~b back=~b doubled=~b sender_ns=~b "
        "receiver_ns=~b",
        [
            ?TELLS, Arrived, per_second(Timed, Nanos), Lost, Reordered, StepsBack, Duplicates,
            Each(Used), Each(Cpu)
        ]);
run("asks", Node, _Control) ->
    _ = [ask(Node, Sequence) || Sequence <- lists:seq(1, ?ASKS div 10)],
    Trips = lists:sort([ask(Node, Sequence) || Sequence <- lists:seq(1, ?ASKS)]),
    Each = ?ASKS div ?WINDOW,
    Started = erlang:monotonic_time(nanosecond),
    run_concurrently(?WINDOW, fun() -> [ask(Node, Sequence) || Sequence <- lists:seq(1, Each)] end),
    Elapsed = erlang:monotonic_time(nanosecond) - Started,
    io_lib:format("asks=~b p50_us=~.1f p99_us=~.1f rate64=~b", [
        ?ASKS, percentile(Trips, 50), percentile(Trips, 99), per_second(Each * ?WINDOW, Elapsed)
    ]).

tell(_Notes, Count, Count) ->
    ok;
tell(Notes, Sequence, Count) ->
    _ = [Actor ! note(Sequence) || Actor <- Notes],
    tell(Notes, Sequence + 1, Count).

%% Performs an ask, and returns the round-trip time in nanoseconds.
ask(Node, Sequence) ->
    Started = erlang:monotonic_time(nanosecond),
    {note, Sequence, _} = gen_server:call({echo, Node}, note(Sequence), ?ASK_TIMEOUT),
    erlang:monotonic_time(nanosecond) - Started.

note(Sequence) -> {note, Sequence, binary:copy(<<"x">>, ?TEXT_BYTES)}.

%% Runs `Work` in `Count` processes, and waits until all processes have exited.
run_concurrently(Count, Work) ->
    Workers = [spawn_monitor(Work) || _ <- lists:seq(1, Count)],
    [receive {'DOWN', Monitor, process, Pid, normal} -> ok end || {Pid, Monitor} <- Workers].

report(Control) ->
    [list_to_integer(Value) || Value <- string:lexemes(request(Control, "report"), " \n")].

request(Control, Command) ->
    ok = gen_tcp:send(Control, [Command, "\n"]),
    {ok, Answer} = gen_tcp:recv(Control, 0),
    Answer.

%% The receiving side.

%% The initial state, before the first run.
notes() ->
    notes(none, 0, 0, 0, 0, {0, 0, 0}, none, {none, 0}).

%% Counts arrivals as src/arrivals.rs does. `Anomalies` holds the numbers of reordered notes, steps
%% back and duplicates. `Last` holds the latest clock sample and the arrival count at that time.
notes(Seen, Expected, Arrived, Next, Before, Anomalies, First, Last) ->
    receive
        {note, Sequence, _} ->
            More = Arrived + 1,
            LastNow =
                case More rem ?CLOCK_SAMPLE_INTERVAL =:= 1 orelse More =:= Expected of
                    true -> {erlang:monotonic_time(nanosecond), More};
                    false -> Last
                end,
            FirstNow =
                case First of
                    none -> element(1, LastNow);
                    _ -> First
                end,
            IsDuplicate = atomics:exchange(Seen, Sequence + 1, 1) =:= 1,
            AnomaliesNow =
                if
                    IsDuplicate -> increment(3, Anomalies);
                    Sequence >= Next -> Anomalies;
                    Sequence < Before -> increment(2, increment(1, Anomalies));
                    true -> increment(1, Anomalies)
                end,
            NextNow = max(Next, Sequence + 1),
            notes(Seen, Expected, More, NextNow, Sequence, AnomaliesNow, FirstNow, LastNow);
        {count, From} ->
            From ! {counted, {Arrived, Anomalies, First, Last}},
            notes(Seen, Expected, Arrived, Next, Before, Anomalies, First, Last);
        {'begin', From, Count} ->
            From ! ready,
            notes(atomics:new(Count, []), Count, 0, 0, 0, {0, 0, 0}, none, {none, 0})
    end.

increment(Index, Counts) -> setelement(Index, Counts, element(Index, Counts) + 1).

serve(Listener, Notes) ->
    {ok, Sender} = gen_tcp:accept(Listener),
    answer(Sender, Notes, 0, 0),
    serve(Listener, Notes).

answer(Sender, Notes, Expected, Before) ->
    case gen_tcp:recv(Sender, 0) of
        {ok, "begin " ++ Count} ->
            Tells = list_to_integer(string:trim(Count)),
            Each = Tells div length(Notes),
            _ = [Actor ! {'begin', self(), Each} || Actor <- Notes],
            _ = [receive ready -> ok end || _ <- Notes],
            ok = gen_tcp:send(Sender, "ready\n"),
            answer(Sender, Notes, Tells, cpu());
        {ok, "report\n"} ->
            Now = erlang:monotonic_time(millisecond),
            {Arrived, {Reordered, StepsBack, Duplicates}, First, {Last, ByLast}} =
                await_arrivals(Notes, Expected, Now, Now, 0),
            Nanos =
                case First of
                    none -> 0;
                    _ -> Last - First
                end,
            Values = [
                Arrived, max(0, Expected + Duplicates - Arrived), Reordered, StepsBack, Duplicates,
                max(0, ByLast - 1), Nanos, cpu() - Before
            ],
            ok = gen_tcp:send(Sender, [lists:join(" ", [integer_to_list(F) || F <- Values]), "\n"]),
            answer(Sender, Notes, Expected, Before);
        {error, closed} ->
            ok
    end.

%% Waits until all notes have arrived or a timeout expires.
await_arrivals(Notes, Expected, Started, Changed, Before) ->
    _ = [Actor ! {count, self()} || Actor <- Notes],
    [Head | Tail] = [receive {counted, Counts} -> Counts end || _ <- Notes],
    Counted = lists:foldl(fun merge/2, Head, Tail),
    Arrived = element(1, Counted),
    Now = erlang:monotonic_time(millisecond),
    Since = if Arrived =/= Before -> Now; true -> Changed end,
    if
        Arrived >= Expected; Now - Since > ?IDLE_TIMEOUT; Now - Started > ?DRAIN_TIMEOUT ->
            Counted;
        true ->
            timer:sleep(?POLL_INTERVAL),
            await_arrivals(Notes, Expected, Started, Since, Arrived)
    end.

%% Adds up the counts of two actors.
merge({0, _, _, _}, Counts) ->
    Counts;
merge(Counts, {0, _, _, _}) ->
    Counts;
merge(
    {Arrived1, {Reordered1, Back1, Duplicates1}, First1, {Last1, ByLast1}},
    {Arrived2, {Reordered2, Back2, Duplicates2}, First2, {Last2, ByLast2}}
) ->
    Anomalies = {Reordered1 + Reordered2, Back1 + Back2, Duplicates1 + Duplicates2},
    {Arrived1 + Arrived2, Anomalies, min(First1, First2), {max(Last1, Last2), ByLast1 + ByLast2}}.

halt_on_eof() ->
    case io:get_line("") of
        eof -> halt(0);
        _ -> halt_on_eof()
    end.

%% Measurement helpers.

%% Returns the CPU time of this node in nanoseconds, or zero if unavailable.
cpu() ->
    case file:read_file("/proc/self/stat") of
        {ok, Stat} ->
            AfterName = lists:last(binary:split(Stat, <<")">>, [global])),
            [User, System | _] = lists:nthtail(11, string:lexemes(AfterName, " ")),
            (binary_to_integer(User) + binary_to_integer(System)) * 10000000;
        {error, _} ->
            0
    end.

per_second(_Count, 0) -> 0;
per_second(Count, Nanos) -> round(Count * 1.0e9 / Nanos).

%% Returns the given percentile of the sorted durations, converted to microseconds.
percentile(Sorted, Percent) ->
    lists:nth(min(length(Sorted) * Percent div 100 + 1, length(Sorted)), Sorted) / 1.0e3.

options() -> [list, {packet, line}, {active, false}, {nodelay, true}].
