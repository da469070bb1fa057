//! From a data directory to a running member, and its end.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::Raft;

use super::options::{FinalizeUpgrade, NodeOptions, Start};
use super::raft_settings::settings;
use super::shared::{NodeState, Phase, blocking};
use super::stores::Stores;
use super::{bootstrap, preflight, stores, tasks};
use crate::env;
use crate::raft::admin::death_report;
use crate::raft::error::NodeError;
use crate::raft::member::{Member, MemberTransport, Parts};
use crate::raft::membership::claim;
use crate::raft::membership::levels::Levels;
use crate::raft::proposals::Proposals;
use crate::raft::proposals::applied::Hook;
use crate::raft::storage::data_dir::{DataDir, Identity};
use crate::raft::storage::files::OpenError;
use crate::raft::time::session_expiry::SessionClock;
use crate::raft::transport::peers::Peers;
use crate::raft::transport::raft_network::Network;
use crate::raft::types::Peer;
use crate::types::NodeId;

/// The founder's id; every other is allocated by the group.
const FOUNDER: NodeId = 1;

impl NodeState {
    /// Decides what the directory is to become.
    #[inline(never)] // Boxed, so that this crate compiles it.
    pub(crate) fn begin(self: &Arc<Self>, dir: DataDir) -> BoxFuture<'_, Result<(), NodeError>> {
        Box::pin(async move {
            let (mut lost, mut doubt) = (dir.former()?, dir.quarantined()?);
            if let Some(own) = dir.identity().as_ref().or(lost.as_ref()) {
                *self.cluster_id.lock() = Some(own.cluster_id);
                claim::refuse_copy(self, &dir, own).await?;
            }
            if doubt.is_none() {
                if let Some(identity) = dir.identity() {
                    let cluster_id = identity.cluster_id;
                    match self.start(identity, false).await {
                        Ok(()) => {
                            bootstrap::use_addresses(self, cluster_id);
                            return Ok(());
                        }
                        // Doubtful state is not used; the node comes back as a new one.
                        Err(NodeError::Open(OpenError::Quarantined { why, .. })) => {
                            (lost, doubt) = (dir.identity(), Some(why));
                        }
                        Err(error) => return Err(error),
                    }
                }
            } else {
                lost = dir.identity().or(lost);
                if lost.is_none() {
                    let why = "the data directory is quarantined and its former identity is unknown; \
                           move the directory away and join with an empty one";
                    return Err(NodeError::NotJoined { why: why.to_owned() });
                }
            }
            if let Some(lost) = lost {
                return self.rejoin(dir, lost, doubt).await;
            }
            preflight::check_first_start(&self.options)?;
            match self.options.start.clone() {
                Start::Member => unreachable!("a new directory was rejected above"),
                Start::Bootstrap => self.found().await,
                Start::Join(addresses) => {
                    self.seek(bootstrap::join(self.clone(), addresses, None));
                    Ok(())
                }
                // A member needs none of them, and may have moved since they were written down.
                Start::Expect { peers, .. } => {
                    self.seek(bootstrap::expect(self.clone(), peers));
                    Ok(())
                }
            }
        })
    }

    /// Sets doubtful state aside and asks the peers it knew to be taken in as a new node.
    async fn rejoin(
        self: &Arc<Self>,
        dir: DataDir,
        lost: Identity,
        doubt: Option<String>,
    ) -> Result<(), NodeError> {
        let why = doubt.as_deref().unwrap_or("its state was quarantined");
        let addresses: Vec<String> = lost.peers.iter().map(|peer| peer.address.clone()).collect();
        if addresses.is_empty() {
            let dir = self.options.dir.display().to_string();
            return Err(NodeError::Unrecoverable { dir, why: why.to_owned() });
        }
        error!(
            node_id = lost.node_id,
            why, "this node's data cannot be trusted, so it is rejoining as a new node"
        );
        // Once is enough: the nonce that was asked under must stay, or one rejoin becomes two.
        if let Some(doubt) = doubt {
            // Stamped first: where the setting aside is cut off, the next opening goes on with it.
            blocking(move || dir.quarantine(&doubt).and_then(|()| dir.set_aside())).await?;
        }
        self.seek(bootstrap::join(self.clone(), addresses, Some(lost.node_id)));
        Ok(())
    }

    /// Runs the search for a group in the background.
    fn seek(
        self: &Arc<Self>,
        search: impl Future<Output = Result<(), NodeError>> + Send + 'static,
    ) {
        let inner = self.clone();
        self.tasks.spawn(async move {
            let found = tokio::select! {
                biased;
                () = inner.stop.cancelled() => return,
                found = search => found,
            };
            if let Err(error) = found {
                error!(%error, "this node failed to join the cluster");
                inner.phase.send_replace(Phase::Failed(error.to_string()));
            }
        });
    }

    /// Founds a group of one.
    pub(crate) async fn found(self: &Arc<Self>) -> Result<(), NodeError> {
        let identity = Identity {
            cluster_id: env::uuid(),
            node_id: FOUNDER,
            name: self.options.name.clone(),
            peers: Vec::new(),
        };
        self.become_member(identity).await
    }

    /// Stamps the directory and starts.
    pub(crate) async fn become_member(
        self: &Arc<Self>,
        identity: Identity,
    ) -> Result<(), NodeError> {
        let dir = self.dir()?;
        let stamped = identity.clone();
        blocking(move || dir.stamp(stamped)).await?;
        *self.cluster_id.lock() = Some(identity.cluster_id);
        self.start(identity, true).await
    }

    /// Starts Raft on a stamped directory.
    fn start(
        self: &Arc<Self>,
        identity: Identity,
        fresh: bool,
    ) -> BoxFuture<'_, Result<(), NodeError>> {
        Box::pin(async move {
            let dir = self.dir()?;
            let NodeOptions { timing, limits, demote_after, .. } = self.options;
            let clock = self.options.clock.clone();
            let client =
                crate::machine::ClientId { node: identity.node_id, boot: dir.boot().counter };
            let stop = self.stop.child_token();
            let proposals =
                Arc::new(Proposals::new(client, limits.commands_waiting_max, clock.clone(), stop));
            let sessions = Arc::new(SessionClock::new(clock.clone()));
            let hook = Arc::new(Hook {
                proposals: proposals.clone(),
                sessions: sessions.clone(),
                wakeups: self.wakeups.clone(),
                #[cfg(feature = "test-util")]
                simulated: self.options.simulated.clone(),
            });
            let Stores { disk, log, state, is_pristine } =
                stores::open(&dir, &self.options, hook).await?;
            let peers = Peers::new(
                identity.cluster_id,
                identity.node_id,
                dir.clone(),
                self.clients.clone(),
                clock.clone(),
                self.options.advertise.clone(),
                Levels::new(self.options.command_level)
                    .manual(self.finalize == FinalizeUpgrade::Manual),
            );
            let settings = settings(&timing, &limits).map_err(NodeError::Options)?;
            let network = Network::new(peers.clone(), state.snapshots().clone(), timing);
            let raft = Raft::new(identity.node_id, settings, network, log.clone(), state.clone());
            let raft = raft.await.map_err(|error| match state.halted() {
                Some(why) => NodeError::Halted { why },
                None => NodeError::Raft(error.to_string()),
            })?;
            // The founder of a group of one initialises it, also where it was cut off before it could:
            // its identity is only stamped where no log, no vote and no other member exist.
            if identity.node_id == FOUNDER && is_pristine {
                let nonce = dir.boot().join_nonce.as_u128();
                let NodeOptions { name, advertise, .. } = &self.options;
                let me =
                    Peer { name: name.clone(), address: advertise.clone(), nonce, replaces: None };
                raft.initialize(std::collections::BTreeMap::from([(FOUNDER, me)]))
                    .await
                    .map_err(|error| NodeError::Raft(error.to_string()))?;
            }
            let incoming = dir.root().join("incoming");
            // What a transfer that was cut off left behind.
            let _ = std::fs::remove_dir_all(&incoming);
            let member = Arc::new(Member::new(Parts {
                raft,
                peers,
                proposals,
                sessions,
                log,
                state,
                disk,
                timing,
                demote_after,
                clock,
                incoming,
            }));
            let Identity { node_id, cluster_id, .. } = identity;
            info!(node_id, %cluster_id, fresh, "started as a cluster member");
            self.run(member);
            Ok(())
        })
    }

    /// Starts the member's tasks.
    fn run(self: &Arc<Self>, member: Arc<Member>) {
        for lane in Proposals::lane_numbers() {
            let carrier = MemberTransport(member.clone());
            let proposals = member.proposals.clone();
            self.tasks.spawn(async move { proposals.run_lane(lane, &carrier).await });
        }
        self.tasks.spawn(member.proposals.run_deadlines(MemberTransport(member.clone())));
        tasks::spawn(self, &member);
        death_report::spawn(self, &member);
        *self.member.write() = Some(member);
        self.phase.send_replace(Phase::Member);
    }

    /// Stops everything and lets the directory go.
    pub(crate) fn halt(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.phase.send_replace(Phase::Stopped);
            self.stop.cancel();
            let member = {
                let mut member = self.member.write();
                if let Some(member) = &*member {
                    *self.beside.write() = member.state.memory();
                }
                member.take()
            };
            self.dir.lock().take();
            if let Some(member) = member {
                if let Err(error) = member.raft.shutdown().await {
                    warn!(%error, "Raft did not stop cleanly; continuing the shutdown");
                }
                member.state.close().await;
                member.log.close().await;
            }
            self.tasks.close();
            if tokio::time::timeout(Duration::from_secs(5), self.tasks.wait()).await.is_err() {
                warn!("some of the node's tasks did not stop in time; continuing the shutdown");
            }
        })
    }
}
