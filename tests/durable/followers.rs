//! Followers on nodes whose addresses change, `handled`, and retention beside a sync.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use tellwire::Node;
use tellwire::journal::{
    Committed, FollowError, Follower, FollowerBuilder, Journal, Retention, Store, StoreError,
    SyncError,
};
use tellwire::node::{Context, Peers, StartError};
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

/// A node with the journal `orders`, and an actor that marks each record as handled.
struct Pod {
    node: Node,
    orders: Journal<u64>,
    received: mpsc::UnboundedReceiver<u64>,
}

impl Pod {
    async fn start(port: u16, backend: &Backend) -> Self {
        let store = backend.open().await;
        let builder = Node::builder("Test").transport(InProcessNetwork::new()).offset_store(&store);
        let node = builder.listen(format!("mem://pod:{port}")).start().await.unwrap();
        let (sender, received) = mpsc::unbounded_channel();
        type State = (Store, mpsc::UnboundedSender<u64>);
        let bill = async |(store, sender): &mut State, order: u64, cx: &mut Context| {
            store.transaction().handled(cx).commit().await.map(|_| _ = sender.send(order))
        };
        node.spawn_with("/user/billing", (store.clone(), sender), bill).unwrap();
        Self { orders: node.journal("orders", &store).unwrap(), node, received }
    }

    fn builder(&self) -> FollowerBuilder {
        self.orders.follow(&self.node.resolve("/user/billing").unwrap())
    }

    fn follow(&self, name: Option<&str>) -> Result<Follower, FollowError> {
        name.into_iter().fold(self.builder(), |follow, name| follow.named(name)).start()
    }

    /// Runs an unnamed follower on a node at port 1, which bills order 1.
    async fn bill_without_a_name(backend: &Backend) {
        let mut pod = Self::start(1, backend).await;
        let follower = pod.follow(None).unwrap();
        assert_eq!(pod.bill(&follower, 1).await, [1]);
        pod.node.shutdown(WAIT).await;
    }

    /// Appends an order, and returns all orders that the actor has received since the last call.
    async fn bill(&mut self, follower: &Follower, order: u64) -> Vec<u64> {
        let number = self.orders.append(&order).await.unwrap();
        assert!(timeout(WAIT, follower.when_confirmed(number)).await.unwrap());
        std::iter::from_fn(|| self.received.try_recv().ok()).collect()
    }
}

#[tokio::test]
async fn named_follower_adopts_an_offset_and_keeps_it_across_addresses() {
    for backend in Backend::all() {
        Pod::bill_without_a_name(&backend).await;
        for port in 2..=4 {
            if port == 4 {
                // A crash loses the latest offset, but the position still detects the duplicates.
                backend.sql("UPDATE tellwire.confirmed SET number = 1");
            }
            let mut pod = Pod::start(port, &backend).await;
            let follower = pod.builder().named("billing").adopt("/user/billing").start().unwrap();
            assert_eq!(pod.bill(&follower, port.into()).await, [u64::from(port)]);
            assert_eq!(follower.name(), "billing");
            pod.node.shutdown(WAIT).await;
        }
    }
}

#[tokio::test]
async fn new_name_continues_the_same_actor_at_a_fixed_address() {
    let backend = Backend::file();
    Pod::bill_without_a_name(&backend).await;
    let mut pod = Pod::start(1, &backend).await;
    let follower = pod.follow(Some("billing")).unwrap();
    assert_eq!(pod.bill(&follower, 2).await, [2]);
}

#[tokio::test]
async fn new_name_stalls_beside_the_offset_of_another_node() {
    for backend in Backend::all() {
        Pod::bill_without_a_name(&backend).await;
        // The other node does not share the offset store of the first.
        let node = Node::builder("Test").transport(InProcessNetwork::new()).listen("mem://pod:2");
        let node = node.start().await.unwrap();
        let (sender, received) = mpsc::unbounded_channel();
        let audit = async |sender: &mut mpsc::UnboundedSender<u64>, order: u64, _: &mut Context| {
            sender.send(order)
        };
        node.spawn_with("/user/billing", sender, audit).unwrap();
        let orders = node.journal("orders", &backend.open().await).unwrap();
        let mut pod = Pod { node, orders, received };
        let follower = pod.follow(Some("audit")).unwrap();
        let error = eventually(async || follower.last_error()).await;
        assert!(error.contains("pod:1/user/billing"), "{error}");
        assert_eq!(follower.confirmed(), 0);
        follower.stop();
        follower.when_confirmed(u64::MAX).await;

        let follower = pod.builder().named("audit").adopt_nothing().start().unwrap();
        assert_eq!(pod.bill(&follower, 2).await, [1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn new_name_receives_the_records_that_a_running_follower_has_handled() {
    let network = InProcessNetwork::new();
    let first = node_at(&network, "mem://first:1").await;
    let orders = first.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append(&1).await.unwrap();
    let unnamed = orders.follow(&first.resolve("/user/billing").unwrap()).start().unwrap();
    assert!(unnamed.when_confirmed(1).await);
    // The offset is stored in the background.
    tokio::time::sleep(WAIT).await;

    let second = Node::builder("Test").transport(network).listen("mem://second:1");
    let mut second = Biller::on(second.start().await.unwrap(), Store::in_memory());
    let actor = first.resolve(second.node.path("/user/billing").unwrap()).unwrap();
    orders.follow(&actor).named("second").start().unwrap();
    second.assert_billed_once().await;
}

#[tokio::test]
async fn follower_at_a_network_address_needs_a_name_despite_a_fixed_port() {
    for host in ["192.0.2.1", "pod-7f9c.invalid"] {
        // The node has no transport for the advertised scheme, and so cannot dial the address.
        let node = Node::builder("Test").transport(InProcessNetwork::new()).listen("mem://pod:1");
        let node = node.advertise(format!("tls://{host}:2551")).start().await.unwrap();
        let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
        let follower = orders.follow(&node.resolve("/user/billing").unwrap()).start();
        assert!(matches!(follower, Err(FollowError::Unnamed { .. })), "{follower:?}");
    }
}

#[tokio::test]
async fn transactions_in_a_database_keep_the_name_despite_a_local_offset_store() {
    let Some(backend) = Backend::database() else { return };
    for port in 1..=2 {
        // A crash loses the latest offset, and the latest position in the offset store.
        let store = backend.open().await;
        backend.sql("UPDATE tellwire.confirmed SET number = 0");
        let node = Node::builder("Test").transport(InProcessNetwork::new());
        let node = node.offset_store(&Store::in_memory()).listen(format!("mem://pod:{port}"));
        let mut biller = Biller::on(node.start().await.unwrap(), store);
        let actor = biller.node.resolve("/user/billing").unwrap();
        let follower = biller.orders.follow(&actor).named("billing").start().unwrap();
        if port == 1 {
            biller.orders.append(&1).await.unwrap();
            biller.assert_billed_once().await;
        }
        assert!(timeout(WAIT, follower.when_confirmed(1)).await.unwrap());
        assert_eq!(biller.bills.newest().await, Ok(1));
        biller.node.shutdown(WAIT).await;
    }
}

#[tokio::test]
async fn named_follower_moves_between_running_nodes_and_back_without_duplicates() {
    let Some(backend) = Backend::database() else { return };
    let mut pods = [Pod::start(1, &backend).await, Pod::start(2, &backend).await];
    for order in 0..5 {
        let pod = &mut pods[order % 2];
        let order = u64::try_from(order).unwrap();
        let follower = pod.follow(Some("billing")).unwrap();
        assert_eq!(pod.bill(&follower, order).await, [order]);
        follower.stop();
        follower.when_confirmed(u64::MAX).await;
    }
}

#[tokio::test]
async fn name_cannot_be_mistaken_for_another_kind_of_follower() {
    let pod = Pod::start(1, &Backend::file()).await;
    for name in ["", "group a", "/user/billing", &"x".repeat(129)] {
        assert!(matches!(pod.follow(Some(name)), Err(FollowError::Name { .. })), "{name}");
    }
}

async fn node_at(network: &InProcessNetwork, endpoint: &str) -> Node {
    let node = Node::builder("Test").transport(network.clone()).listen(endpoint);
    let node = node.start().await.unwrap();
    node.spawn("/user/billing", async |_: u64, _: &mut Context| {}).unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn local_follower_on_a_free_port_needs_a_name() {
    let node = node_at(&InProcessNetwork::new(), "mem://pod:0").await;
    let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
    for path in ["/user/billing".to_owned(), format!("{}/user/billing", node.address())] {
        let follower = orders.follow(&node.resolve(path).unwrap()).start();
        assert!(matches!(follower, Err(FollowError::Unnamed { .. })), "{follower:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn remote_follower_needs_a_name_only_on_a_free_port() {
    let network = InProcessNetwork::new();
    let source = node_at(&network, "mem://source:0").await;
    let orders = source.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append(&1).await.unwrap();
    let follow = |node: &Node| {
        orders.follow(&source.resolve(node.path("/user/billing").unwrap()).unwrap()).max_attempts(1)
    };

    let free = node_at(&network, "mem://free:0").await;
    let unnamed = follow(&free).start().unwrap();
    timeout(WAIT, unnamed.when_confirmed(1)).await.unwrap_err();
    assert!(unnamed.last_error().unwrap().contains("`named`"));
    assert!(follow(&free).named("billing").start().unwrap().when_confirmed(1).await);

    let fixed = node_at(&network, "mem://fixed:1").await;
    assert!(follow(&fixed).start().unwrap().when_confirmed(1).await);
}

#[tokio::test(start_paused = true)]
async fn second_offset_store_is_refused() {
    let start = |first: &Store, second: &Store| {
        let builder = Node::builder("Test").transport(InProcessNetwork::new());
        builder.listen("mem://pod:1").offset_store(first).offset_store(second).start()
    };
    let store = Store::in_memory();
    start(&store, &store).await.unwrap();
    assert!(matches!(start(&store, &Store::in_memory()).await, Err(StartError::TwoOffsetStores)));
}

/// A node whose actor bills each order twice, as it would around a crash, and reports the results.
struct Biller {
    node: Node,
    orders: Journal<u64>,
    bills: Journal<u64>,
    results: mpsc::UnboundedReceiver<[Result<Committed, StoreError>; 2]>,
}

impl Biller {
    /// An order that the actor rejects at its first delivery.
    const REJECTED_ONCE: u64 = 13;
    /// An order whose reply handle the actor takes before it commits.
    const CONFIRMED_LATER: u64 = 14;

    async fn start(store: Store) -> Self {
        Self::on(single_node().await, store)
    }

    fn on(node: Node, store: Store) -> Self {
        let [orders, bills] = ["orders", "bills"].map(|name| node.journal(name, &store).unwrap());
        let (sender, results) = mpsc::unbounded_channel();
        type State = (Store, Journal<u64>, mpsc::UnboundedSender<[Outcome; 2]>, bool);
        type Outcome = Result<Committed, StoreError>;
        let bill = async |state: &mut State, order: u64, cx: &mut Context| {
            let (store, bills, sender, has_rejected) = state;
            if order == Self::REJECTED_ONCE && !std::mem::replace(has_rejected, true) {
                return Err("rejected");
            }
            let reply = (order == Self::CONFIRMED_LATER).then(|| cx.take_reply()).flatten();
            let bill = || store.transaction().append(bills, &order).unwrap().handled(cx);
            let (first, second) = (bill(), bill());
            sender.send([first.commit().await, second.commit().await]).unwrap();
            if let Some(reply) = reply {
                reply.confirm();
            }
            Ok(())
        };
        node.spawn_with("/user/billing", (store, bills.clone(), sender, false), bill).unwrap();
        Self { node, orders, bills, results }
    }

    fn follow(&self) -> Follower {
        let actor = self.node.resolve("/user/billing").unwrap();
        self.orders.follow(&actor).max_attempts(1).start().unwrap()
    }

    async fn assert_billed_once(&mut self) {
        let results = timeout(WAIT, self.results.recv()).await.unwrap();
        assert_eq!(results, Some([Ok(Committed::Now), Ok(Committed::Before)]));
    }
}

#[tokio::test(start_paused = true)]
async fn handled_fails_in_a_worker_group() {
    let mut biller = Biller::start(Store::in_memory()).await;
    let group = biller.node.group("billing");
    group.join("/user/billing").unwrap();
    biller.orders.share(&group).start().unwrap();
    biller.orders.append(&1).await.unwrap();
    let results = biller.results.recv().await.unwrap();
    assert_eq!(results, [Err(StoreError::SharedRecord), Err(StoreError::SharedRecord)]);
    assert_eq!(biller.bills.last(), Ok(0));
}

#[tokio::test]
async fn handled_deduplicates_the_retry_of_a_parked_record() {
    for backend in Backend::all() {
        let mut biller = Biller::start(backend.open().await).await;
        let follower = biller.follow();
        biller.orders.append_all(&[Biller::REJECTED_ONCE, 2]).await.unwrap();
        biller.assert_billed_once().await;
        assert_eq!(biller.orders.retry(follower.name(), ..).await, Ok(1));
        biller.assert_billed_once().await;
        biller.orders.append(&3).await.unwrap();
        biller.assert_billed_once().await;
        assert_eq!(biller.bills.last(), Ok(3));
    }
}

#[tokio::test(start_paused = true)]
async fn handled_deduplicates_after_the_reply_was_taken() {
    let mut biller = Biller::start(Store::in_memory()).await;
    biller.follow();
    biller.orders.append(&Biller::CONFIRMED_LATER).await.unwrap();
    biller.assert_billed_once().await;
    // The next message is no record, and so is no duplicate of the record.
    biller.node.resolve("/user/billing").unwrap().tell(&1_u64).unwrap();
    assert_eq!(biller.results.recv().await, Some([Ok(Committed::Now), Ok(Committed::Now)]));
}

fn synced() -> StoreError {
    StoreError::Synced { journal: "visits".to_owned() }
}

#[tokio::test(start_paused = true)]
async fn sync_and_until_confirmed_exclude_each_other() {
    let node = single_node().await;
    let visits = node.journal::<u64>("visits", &Store::in_memory()).unwrap();
    visits.set_retention(Retention::UntilConfirmed).await.unwrap();
    assert_eq!(visits.open_to(Peers::Any), Err(synced()));
    assert_eq!(visits.sync(&node.address()).await, Err(SyncError::Store(synced())));

    visits.set_retention(Retention::All).await.unwrap();
    visits.open_to(Peers::Any).unwrap();
    assert_eq!(visits.set_retention(Retention::UntilConfirmed).await, Err(synced()));
    visits.set_retention(Retention::For(WAIT)).await.unwrap();
}

#[tokio::test]
async fn journal_that_was_synced_refuses_until_confirmed_after_a_restart() {
    for is_serving in [false, true] {
        for backend in Backend::all() {
            let node = single_node().await;
            let visits = node.journal::<u64>("visits", &backend.open().await).unwrap();
            let other = node.journal::<u64>("visits", &Store::in_memory()).unwrap();
            visits.append(&1).await.unwrap();
            let (client, server) = if is_serving { (&other, &visits) } else { (&visits, &other) };
            server.open_to(Peers::Any).unwrap();
            client.sync(&node.address()).await.unwrap();
            node.shutdown(WAIT).await;
            drop((node, visits, other));

            let node = single_node().await;
            let visits = node.journal::<u64>("visits", &backend.open().await).unwrap();
            assert_eq!(visits.set_retention(Retention::UntilConfirmed).await, Err(synced()));
            assert_eq!(visits.remove_follower("fold (sync)").await, Ok(true));
            visits.set_retention(Retention::UntilConfirmed).await.unwrap();
        }
    }
}
