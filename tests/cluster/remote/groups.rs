//! Several groups that share the bots among them, by prefix.

use botmesh::coordinator::{Coordinator, CoordinatorOptions, RemoteCoordinator};
use botmesh::raft::Secret;
use botmesh::remote::{RemoteError, RemoteGroup, RemoteGroups};
use botmesh::store::{Authority, Consistency, Expect, RemoteStore, Store};
use botmesh::types::{ChatKey, Prefix, RowKey, Table};

use crate::remote::{PATIENCE, put};
use support::cluster::{Cluster, Options};

async fn connect(cluster: &Cluster) -> RemoteGroup {
    let nodes = cluster.nodes.iter().map(|node| node.cluster.to_string());
    RemoteGroup::connect(nodes, Secret::new(&cluster.secret).unwrap()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_each_prefix_is_served_by_its_own_group() {
    let mut first = Cluster::start(Options::nodes(1)).await;
    let second = first.start_another(&Options::nodes(1)).await;
    let (one, other) = (connect(&first).await, connect(&second).await);
    let prefix = |name: &str| Prefix::new(name).unwrap();
    let groups = RemoteGroups::new().assign(prefix("shop"), one.clone());
    let missing = groups.group(&prefix("support")).err().unwrap();
    assert_eq!(missing, RemoteError::NoGroup { prefix: "support".to_owned() });
    let groups = groups.assign_others(other.clone());

    // Phase 1: what one bot writes is in its group, and in no other.
    let row = RowKey::new(Table::Kv, "row");
    for (name, has, lacks) in [("shop", &one, &other), ("support", &other, &one)] {
        let store = RemoteStore::new(groups.group(&prefix(name)).unwrap(), prefix(name));
        store.commit(Authority::Nobody, put(&row, Expect::Any)).await.unwrap();
        let read = async |group: &RemoteGroup| {
            let store = RemoteStore::new(group.as_group(), prefix(name));
            store.read(&row, Consistency::Linearizable).await.unwrap()
        };
        assert!(read(has).await.is_some(), "{name}");
        assert!(read(lacks).await.is_none(), "{name}");
    }

    // Phase 2: the end of one group is none of the other's business.
    first.kill_all();
    let (name, options) = (prefix("support"), CoordinatorOptions::default());
    let replica = RemoteCoordinator::new(groups.group(&name).unwrap(), name, options);
    replica.open().await.unwrap();
    let chat = ChatKey::new("web", "ann");
    let mut ticket = replica.take_ticket(&chat).await.unwrap();
    let until = replica.clock().now() + PATIENCE;
    replica.wait_turn(&mut ticket, until).await.unwrap().release().await.unwrap();
    replica.close().await.unwrap();
}
