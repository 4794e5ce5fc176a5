//! One Raft group: the state machine of raft-rs, over the entries that are not compacted yet.

use std::collections::{BTreeMap, VecDeque};

use everspan_base::incarnation::node_of;
use raft::{
    ProgressState, RawNode, SnapshotStatus, StateRole,
    eraftpb::{ConfState, Entry, HardState, Message, MessageType, Snapshot},
};
use raft_engine::{Command, Engine, LogBatch, MessageExt, env::FileSystem};

use crate::{
    error::{Error, Result},
    lag_age::LagAge,
    log::{APPEND_BYTES, Log, cost},
    members::{self, CLOSE, Members, Trace},
};

/// Key of a group's hard state.
pub(crate) const HARD_STATE: &[u8] = b"hard-state";
/// Key of the group's membership. It is empty after the replica was removed.
pub(crate) const CONF_STATE: &[u8] = b"conf-state";
/// Key of the index of the last membership change; missing if the initial members are still the members.
const CONF_INDEX: &[u8] = b"conf-index";
/// Key under which the log stores the commit index at the time when this replica was removed. If the replica is added
/// again, it may vote only once its log reaches that index.
pub(crate) const FLOOR: &[u8] = b"floor";
/// Keys of the membership of the snapshot that this replica is fetching, and of that snapshot's index.
const OFFERED_STATE: &[u8] = b"offered-state";
const OFFERED_INDEX: &[u8] = b"offered-index";

/// Tells raft-engine how to read the index of an entry.
pub(crate) struct EntryExt;

impl MessageExt for EntryExt {
    type Entry = Entry;
    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// Ticks without a message of a leader after which a replica starts an election. Each replica of a group
/// waits [`ELECTION_STEP`] longer than the one before it.
pub(crate) const ELECTION_TICKS: usize = 10;
/// Difference in ticks between the election timeouts of consecutive initial members. It is fixed rather than random, so
/// that no two of them start an election at once, and a simulation can be replayed.
const ELECTION_STEP: usize = 3;
/// Extra ticks of election timeout for members that joined later. The resulting timeouts lie between and after those of
/// the initial members. The node's number selects a value, so six consecutive nodes have different values. If two nodes
/// have the same, their clocks drift apart over time.
const LATER_MEMBER_EXTRA_TICKS: [usize; 6] = [1, 2, 4, 5, 7, 8];
/// Ticks between a leader's heartbeats.
pub(crate) const HEARTBEAT_TICKS: usize = 3;
/// Ticks within which every reachable node is expected to answer a leader's heartbeat.
pub(crate) const COUNTED_TICKS: usize = ELECTION_TICKS - 2;
/// Number of new entries per tick from which a group counts as busy. A busy group's leader sends the commit index only
/// with the next entries or the next heartbeat, because a message for each commit would double the followers' traffic.
/// In other groups, followers learn it at once. Groups that use [`crate::RaftNode::allow_holding`] count their entries
/// together, so that the same load costs no more on many groups than on a few.
const BUSY_ENTRIES: u64 = 3;

/// Ticks without a message of a leader after which a replica with damaged data starts an election. By then no other
/// replica can lead, for example because only this one has all committed entries.
const DAMAGED_TICKS: usize = 5 * ELECTION_TICKS;

/// Ticks without a progress report from a replica that is copying a snapshot's data, after which the leader offers it a
/// snapshot again.
const FETCH_TICKS: usize = 50;

/// Ticks that a replica waits in addition to [`ELECTION_TICKS`] before it starts an election.
fn extra_election_ticks(node: u64, initial_members: &[u64]) -> usize {
    let position = initial_members.iter().position(|member| node_of(*member) == node_of(node));
    let later =
        LATER_MEMBER_EXTRA_TICKS[(node_of(node) % LATER_MEMBER_EXTRA_TICKS.len() as u64) as usize];
    position.map_or(later, |position| position * ELECTION_STEP)
}

/// Whether a group is asleep: idle, with its Raft clock stopped and no heartbeats of its own.
#[derive(Debug, Default)]
pub(crate) enum Sleep {
    /// The group is awake: its Raft clock runs, and its leader sends heartbeats.
    #[default]
    Awake,
    /// The group is idle with its Raft clock stopped, and this node leads it. Lists the followers.
    Leads(Vec<u64>),
    /// The group is idle with its Raft clock stopped, and the given node leads it.
    Follows(u64),
}

/// This node's replica of a Raft group.
pub(crate) struct RaftGroup {
    pub(crate) raw: RawNode<Log>,
    /// The desired members. The leader changes the membership to match.
    pub(crate) desired: Option<Members>,
    /// Why the replica has stopped, if it has. For example, a peer's message contradicted its log, and raft-rs
    /// panicked.
    pub(crate) broken: Option<String>,
    /// Term of the last reported [`crate::LogEvent::Leader`]; 0 if the leadership was lost since.
    pub(crate) reported_term: u64,
    /// Index of the last entry that was reported as committed, or that was already applied when the group was opened.
    pub(crate) reported_index: u64,
    /// True if some entries that were reported as committed are not on this node's disk yet.
    pub(crate) is_ahead_of_disk: bool,
    /// Index up to which a checkpoint has written the entries' changes to the database.
    pub(crate) checkpointed: u64,
    /// The index that had been reported as committed at the previous secure deletion. The next one drops entries up to
    /// it.
    pub(crate) scrub_mark: u64,
    /// The replica ignores and sends no messages, because it is about to be removed.
    pub(crate) is_silent: bool,
    /// True if the replica's data is damaged, so that other replicas should lead.
    pub(crate) is_damaged: bool,
    /// True after a proposal was refused. The group then refuses all proposals until it next becomes the leader.
    pub(crate) is_fenced: bool,
    /// The term after which this replica may be elected at once: see [`crate::RaftNode::reelect`]. 0 for none.
    pub(crate) reelect_after: u64,
    /// The leader in the last reported [`crate::LogEvent::Follows`]; 0 if there is none.
    pub(crate) reported_leader: u64,
    /// The highest index that a leader has announced as present on all replicas. No replica needs the entries up to it.
    pub(crate) announced_shared: u64,
    /// Ticks since the group was opened, capped at [`ELECTION_TICKS`].
    pub(crate) age: usize,
    /// True if the group was already stored in the log before this process opened it.
    pub(crate) is_old: bool,
    /// The snapshot that this replica is fetching, as reported with [`crate::LogEvent::Behind`].
    pub(crate) behind: Option<Snapshot>,
    /// For each replica that is fetching a snapshot: the snapshot's index, and the ticks since its last progress
    /// report.
    pub(crate) fetching: BTreeMap<u64, (u64, usize)>,
    /// The leader's latest snapshot offer, postponed because this node is already copying the maximum number of shards.
    pub(crate) deferred_offer: Option<Box<Message>>,
    /// The replicas that have begun to copy a snapshot's data, each with the index of the snapshot that it has
    /// accepted. A subset of `fetching`.
    pub(crate) copying: BTreeMap<u64, u64>,
    /// Replicas that lack the entry at this index lag too far: no entries are retained on disk for them.
    pub(crate) given_up_at: u64,
    pub(crate) lag_age: LagAge,
    /// For each lagging replica: the first index of the latest chunk of entries that was read from disk and sent to it,
    /// and the tick of that send.
    pub(crate) sent_retained: BTreeMap<u64, (u64, usize)>,
    /// Replicas that answered a heartbeat within [`COUNTED_TICKS`], each with the ticks since its answer. raft-rs
    /// forgets all answers at each quorum check.
    pub(crate) answered: BTreeMap<u64, usize>,
    /// True if the group is not stored in the log yet. Its first write then includes the membership.
    pub(crate) is_new: bool,
    /// Whether the group is asleep: idle, with its Raft clock stopped.
    pub(crate) sleep: Sleep,
    /// Ticks since the group's last activity. After enough of them, the group stops its Raft clock and sleeps.
    pub(crate) idle_ticks: usize,
    /// Index of the last entry at the previous tick.
    ticked_index: u64,
    /// True if the leader may delay telling followers about commits, because no caller waits for them: see
    /// [`crate::RaftNode::allow_holding`].
    pub(crate) allows_holding: bool,
}

impl RaftGroup {
    /// Opens this node's replica of a group from the log, with the replica ID `node`. The caller says up to which index
    /// the database has applied entries. `initial_members` are the voters if the log does not have the group yet.
    pub(crate) fn open<F: FileSystem>(
        id: u64,
        node: u64,
        initial_members: &[u64],
        rows: RowsAt,
        engine: &Engine<F>,
        logger: &slog::Logger,
    ) -> Result<RaftGroup> {
        let open = || Self::open_unguarded(id, node, initial_members, rows, engine, logger);
        // raft-engine caches the last block that a thread read, and identifies it only by its position in its
        // file. If one process has the logs of several nodes, a thread could get another log's block. A new
        // thread has no cached block. It also contains panics: raft-engine slices by lengths that it reads,
        // and raft-rs asserts its input.
        let no_thread =
            |e: std::io::Error| Error::Io(format!("cannot start a thread to read the log: {e}"));
        std::thread::scope(|scope| {
            let reader =
                std::thread::Builder::new().spawn_scoped(scope, open).map_err(no_thread)?;
            Ok::<_, Error>(reader.join())
        })?
        .unwrap_or_else(|_| Err(Error::Corrupt(format!("group {id}: its entries are damaged"))))
        .map_err(|e| match e {
            Error::Corrupt(what) if !what.starts_with("group ") => {
                Error::Corrupt(format!("group {id}: {what}"))
            }
            other => other,
        })
    }

    fn open_unguarded<F: FileSystem>(
        id: u64,
        node: u64,
        initial_members: &[u64],
        rows: RowsAt,
        engine: &Engine<F>,
        logger: &slog::Logger,
    ) -> Result<RaftGroup> {
        let applied = rows.applied;
        let initial_members =
            ConfState { voters: initial_members.to_vec(), ..ConfState::default() };
        let (log, is_new) = read(id, node, &initial_members, rows, engine)?;
        // A replica that was removed and returned does not know the other members yet.
        let is_alone = log.conf_state.voters == [node] && log.last() >= log.floor;
        let election_tick = ELECTION_TICKS + extra_election_ticks(node, &initial_members.voters);
        let config = raft::Config {
            id: node,
            election_tick: ELECTION_TICKS,
            min_election_tick: election_tick,
            max_election_tick: election_tick + 1,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied,
            check_quorum: true,
            pre_vote: true,
            max_size_per_msg: APPEND_BYTES as u64,
            max_inflight_msgs: 256,
            // Not `batch_append`: after a rejection, raft-rs 0.7 appends entries to an empty message even if
            // they do not follow on it. Followers then acknowledge entries that they do not have.
            ..raft::Config::default()
        };
        let mut log = log;
        log.set_reported(applied);
        let mut raw = RawNode::new(&config, log, logger)?;
        // Applied entries are not reported again, but the membership may not have been written since.
        let store = raw.store();
        let unwritten: Vec<Entry> = store.between(store.conf_index, applied).cloned().collect();
        for entry in unwritten {
            members::apply(&mut raw, &entry)?;
        }
        if is_alone {
            // The only voter does not need to wait for the election timeout.
            raw.campaign()?;
        }
        let (reported_term, broken) = (0, None);
        let ticked_index = raw.raft.raft_log.last_index();
        Ok(RaftGroup {
            raw,
            desired: None,
            broken,
            reported_term,
            reported_index: applied,
            is_ahead_of_disk: false,
            checkpointed: applied,
            scrub_mark: 0,
            reported_leader: 0,
            announced_shared: 0,
            age: 0,
            is_old: !is_new,
            behind: None,
            fetching: BTreeMap::new(),
            deferred_offer: None,
            copying: BTreeMap::new(),
            given_up_at: 0,
            lag_age: LagAge::default(),
            sent_retained: BTreeMap::new(),
            answered: BTreeMap::new(),
            is_silent: false,
            is_damaged: false,
            is_fenced: false,
            reelect_after: 0,
            is_new,
            sleep: Sleep::Awake,
            idle_ticks: 0,
            ticked_index,
            allows_holding: false,
        })
    }

    /// Returns the index up to which the log can be compacted, given that the database has everything up to `index`.
    /// Normally only entries that every replica is known to have are compacted. If lagging replicas need more than
    /// `bytes_max` of entries, the older ones are compacted too, and move to disk. While `is_room` is true, entries
    /// that a replica will need after its snapshot stay in memory.
    pub(crate) fn compact_index(&self, index: u64, bytes_max: usize, is_room: bool) -> u64 {
        let kept = self.shared_index().max(self.raw.store().index_with(bytes_max));
        let fetched = self.fetching.values().map(|(at, _)| *at).filter(|_| is_room).min();
        index.min(kept).min(fetched.unwrap_or(u64::MAX))
    }

    /// Index of the last entry that every replica is known to have, or will get with the snapshot that it is copying.
    pub(crate) fn shared_index(&self) -> u64 {
        if !self.has_peers() {
            return u64::MAX;
        }
        if self.raw.raft.state != StateRole::Leader {
            return self.announced_shared;
        }
        let copied = |id: &u64| self.copying.get(id).copied().unwrap_or(0);
        self.raw
            .raft
            .prs()
            .iter()
            .map(|(id, progress)| progress.matched.max(copied(id)))
            .min()
            .unwrap_or(0)
    }

    /// Records the replicas to which these outgoing messages offer a snapshot, so that the log keeps the entries that
    /// follow the snapshot. A replica that is already fetching an older snapshot continues with that one.
    pub(crate) fn record_fetching(&mut self, messages: &[Message]) {
        for message in messages.iter().filter(|m| m.get_msg_type() == MessageType::MsgSnapshot) {
            let index = message.get_snapshot().get_metadata().index;
            let (at, age) = self.fetching.entry(message.to).or_insert((index, 0));
            (*at, *age) = (index.min(*at), 0);
        }
    }

    /// Records a replica's report that it is still fetching a snapshot. If another leader offered the snapshot, its
    /// index is unknown, so the log keeps all entries that it has.
    pub(crate) fn record_fetch_progress(&mut self, node: u64) {
        let oldest = self.raw.store().start().0;
        self.fetching.entry(node).or_insert((oldest, 0)).1 = 0;
    }

    /// Records the index of the snapshot that a replica is copying. It may have accepted an earlier offer than the
    /// latest.
    pub(crate) fn record_copying(&mut self, node: u64, index: u64) {
        if let Some((at, _)) = self.fetching.get_mut(&node) {
            *at = index.min(*at);
            self.copying.insert(node, index);
        }
    }

    /// Counts a tick for replicas that are fetching a snapshot. Stops tracking those that have restored the snapshot
    /// and received most later entries. Offers a snapshot again to those that reported no progress for too long.
    pub(crate) fn expire_fetching(&mut self) {
        let leads = self.raw.raft.state == StateRole::Leader;
        let committed = self.raw.raft.raft_log.committed;
        let mut offered = Vec::new();
        let prs = self.raw.raft.prs();
        self.fetching.retain(|node, (at, age)| {
            let Some(progress) = prs.get(*node).filter(|_| leads) else { return false };
            *age += 1;
            let has_them = progress.matched >= *at;
            if progress.matched > *at {
                (*at, *age) = (progress.matched, 0);
            }
            let is_late = *age > FETCH_TICKS;
            // raft-rs waits for the rows that were offered last, but the replica may have older ones.
            let is_offered = progress.state == ProgressState::Snapshot;
            if is_offered && (has_them || is_late) {
                offered.push(*node);
            }
            let is_close = has_them && !is_offered && progress.matched + CLOSE >= committed;
            !is_late && !is_close
        });
        self.copying.retain(|node, _| self.fetching.contains_key(node));
        for node in offered {
            self.raw.report_snapshot(node, SnapshotStatus::Failure);
        }
    }

    /// Builds the message that tells the leader that this replica has restored its snapshot. `None` without a known
    /// leader.
    pub(crate) fn restored_message(&self) -> Option<Message> {
        let raft = &self.raw.raft;
        let mut message = Message { from: raft.id, to: raft.leader_id, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppendResponse);
        message.term = raft.term;
        message.index = raft.raft_log.last_index();
        message.commit = raft.raft_log.committed;
        (raft.leader_id != raft::INVALID_ID).then_some(message)
    }

    /// True if the replica must not vote yet. It may have acknowledged a leader right before it crashed, and
    /// that leader relies on it for at least an election timeout.
    pub(crate) fn withholds_votes(&self) -> bool {
        self.is_old && self.age < ELECTION_TICKS || !self.may_vote()
    }

    /// True if the replica was never removed, or again has all entries that were committed at its removal. After a
    /// removal it restarts with the initial membership, and may itself be an initial member. Without this check, two
    /// such replicas could elect each other although they lack committed entries.
    pub(crate) fn may_vote(&self) -> bool {
        self.raw.store().last() >= self.raw.store().floor
    }

    /// True if the replica may stand for election. After a removal, it must first have applied the entries that were
    /// committed then, so that it knows the membership.
    pub(crate) fn may_stand(&self) -> bool {
        self.reported_index >= self.raw.store().floor
    }

    /// Number of entries appended to the group's log since the last tick.
    pub(crate) fn new_entries(&self) -> u64 {
        self.raw.raft.raft_log.last_index().saturating_sub(self.ticked_index)
    }

    /// True if the replica takes part in elections and heartbeats.
    pub(crate) fn takes_part(&self) -> bool {
        self.broken.is_none() && !self.is_silent && self.may_stand()
    }

    /// Advances the group's Raft clock by one tick. `held_entries` is the number of new entries in all groups that may
    /// delay commit messages ([`crate::RaftNode::allow_holding`]). Returns true if there is something to write or send.
    pub(crate) fn tick(&mut self, held_entries: u64) -> bool {
        let entries = if self.allows_holding { held_entries } else { self.new_entries() };
        self.ticked_index = self.raw.raft.raft_log.last_index();
        self.raw.skip_bcast_commit(entries >= BUSY_ENTRIES);
        self.answered.retain(|_, age| {
            *age += 1;
            *age < COUNTED_TICKS
        });
        let raft = &mut self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        // A random part keeps two damaged replicas apart.
        let ticks_max = DAMAGED_TICKS + raft.randomized_election_timeout();
        if self.is_damaged && !leads && raft.election_elapsed < ticks_max {
            // The replica still votes for others as if it were a candidate.
            raft.election_elapsed += 1;
            return false;
        }
        self.raw.tick()
    }

    /// True if this replica is the leader and has reported that to its shard, so it may serve calls.
    pub(crate) fn leads(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && self.reported_term == raft.term
    }

    /// True if the group has other replicas. A joining replica may know only one of them.
    pub(crate) fn has_peers(&self) -> bool {
        let me = self.raw.raft.id;
        self.raw.raft.prs().iter().any(|(node, _)| *node != me)
    }
}

/// How much of the log a replica's data in the database reflects, at the time when the replica is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowsAt {
    /// Index up to which committed entries are applied.
    pub applied: u64,
    /// Index and term of the last restored snapshot, if there was one.
    pub restored: Option<(u64, u64)>,
}

/// True if the database was restored from a snapshot that the log has not recorded yet. The log must then restart at
/// that snapshot.
fn lacks_restored<F: FileSystem>(id: u64, rows: RowsAt, engine: &Engine<F>) -> Result<bool> {
    let Some((index, term)) = rows.restored.filter(|(index, _)| *index == rows.applied) else {
        return Ok(false);
    };
    match (engine.first_index(id), engine.last_index(id)) {
        (Some(first), Some(last)) if first <= index && index <= last => {
            let mut entries: Vec<Entry> = Vec::new();
            engine.fetch_entries_to::<EntryExt>(id, index, index + 1, None, &mut entries)?;
            Ok(entries.first().is_none_or(|e| e.term != term))
        }
        (Some(first), Some(_)) => Ok(first <= index),
        _ => Ok(true),
    }
}

/// Adds to `batch` the replacement of the group's whole log by one empty entry, with the index and term in `at`.
pub(crate) fn restart_log(
    batch: &mut LogBatch,
    id: u64,
    at: (u64, u64),
    hard_state: &HardState,
    conf_state: &ConfState,
) -> Result<()> {
    let entry = Entry { index: at.0, term: at.1, ..Entry::default() };
    batch.add_command(id, Command::Clean);
    batch.add_entries::<EntryExt>(id, &[entry])?;
    batch.put_message(id, HARD_STATE.to_vec(), hard_state)?;
    put_members(batch, id, conf_state, at.0)
}

/// Adds to `batch` the group's membership as of the entry at `index`.
pub(crate) fn put_members(
    batch: &mut LogBatch,
    id: u64,
    conf_state: &ConfState,
    index: u64,
) -> Result<()> {
    batch.put_message(id, CONF_STATE.to_vec(), conf_state)?;
    if index > 0 {
        batch.put(id, CONF_INDEX.to_vec(), index.to_le_bytes().to_vec())?;
    }
    Ok(())
}

/// Adds to `batch` the membership and index of a snapshot that is about to be fetched.
pub(crate) fn put_offered(batch: &mut LogBatch, id: u64, snapshot: &Snapshot) -> Result<()> {
    let meta = snapshot.get_metadata();
    batch.put_message(id, OFFERED_STATE.to_vec(), meta.get_conf_state())?;
    batch.put(id, OFFERED_INDEX.to_vec(), meta.index.to_le_bytes().to_vec())?;
    Ok(())
}

/// Records that the replica was removed. Its vote stays, because the replica may return and must not vote differently
/// in the same term. `floor`, the commit index at the removal, stays too; see [`RaftGroup::may_vote`].
pub(crate) fn put_removed(
    batch: &mut LogBatch,
    id: u64,
    hard_state: &HardState,
    floor: u64,
) -> Result<()> {
    let hard_state = HardState { commit: 0, ..hard_state.clone() };
    batch.add_command(id, Command::Clean);
    batch.put_message(id, HARD_STATE.to_vec(), &hard_state)?;
    batch.put_message(id, CONF_STATE.to_vec(), &ConfState::default())?;
    batch.put(id, FLOOR.to_vec(), floor.to_le_bytes().to_vec())?;
    Ok(())
}

/// Reads whether the log has a replica of the group, the record of a removed one, or nothing.
pub(crate) fn trace<F: FileSystem>(id: u64, engine: &Engine<F>) -> Result<Trace> {
    let conf_state: Option<ConfState> = engine.get_message(id, CONF_STATE)?;
    Ok(match conf_state {
        None => Trace::Nothing,
        Some(conf) if conf.voters.is_empty() && conf.learners.is_empty() => {
            Trace::Removed(read_index(id, FLOOR, engine)?.unwrap_or(0))
        }
        Some(_) => Trace::Replica,
    })
}

/// Index of the last membership change; `None` if the initial members are still the members.
pub(crate) fn read_conf_index<F: FileSystem>(id: u64, engine: &Engine<F>) -> Result<Option<u64>> {
    read_index(id, CONF_INDEX, engine)
}

pub(crate) fn read_index<F: FileSystem>(
    id: u64,
    key: &[u8],
    engine: &Engine<F>,
) -> Result<Option<u64>> {
    let Some(raw) = engine.get(id, key) else { return Ok(None) };
    let raw: [u8; 8] = raw
        .try_into()
        .map_err(|_| Error::Corrupt("the index of its membership is not readable".into()))?;
    Ok(Some(u64::from_le_bytes(raw)))
}

fn read<F: FileSystem>(
    id: u64,
    node: u64,
    initial_members: &ConfState,
    rows: RowsAt,
    engine: &Engine<F>,
) -> Result<(Log, bool)> {
    let applied = rows.applied;
    if let Some((index, term)) = rows.restored.filter(|_| applied > 0)
        && lacks_restored(id, rows, engine)?
    {
        let mut hard_state: HardState = engine.get_message(id, HARD_STATE)?.unwrap_or_default();
        let offered = read_index(id, OFFERED_INDEX, engine)?.filter(|at| *at == index);
        let key = if offered.is_some() { OFFERED_STATE } else { CONF_STATE };
        let conf_state: Option<ConfState> = engine.get_message(id, key)?;
        // A replica that was removed and started again has no members yet.
        let conf_state = conf_state.filter(|c| !c.voters.is_empty() || !c.learners.is_empty());
        let conf_state = conf_state.unwrap_or_else(|| initial_members.clone());
        hard_state.term = hard_state.term.max(term);
        hard_state.commit = index;
        let mut batch = LogBatch::default();
        restart_log(&mut batch, id, (index, term), &hard_state, &conf_state)?;
        engine.write(&mut batch, true)?;
        let before = (index, term);
        let conf_index = index;
        return Ok((Log { hard_state, conf_state, conf_index, before, ..Log::default() }, false));
    }
    let corrupt = |what: String| Error::Corrupt(format!("group {id}: {what}"));
    let floor = read_index(id, FLOOR, engine)?.unwrap_or(0);
    let hard_state: Option<HardState> = engine.get_message(id, HARD_STATE)?;
    let conf_state: Option<ConfState> = engine.get_message(id, CONF_STATE)?;
    let (Some(first), Some(last)) = (engine.first_index(id), engine.last_index(id)) else {
        if applied > 0 {
            return Err(corrupt(format!(
                "it has no entries, but the database has records up to entry {applied}; the log directory does not \
                 belong to this database"
            )));
        }
        let Some(conf_state) = conf_state else {
            if hard_state.is_some() {
                return Err(corrupt("its membership is missing".into()));
            }
            return Ok((Log { conf_state: initial_members.clone(), ..Log::default() }, true));
        };
        let hard_state = hard_state.unwrap_or_default();
        if matches!(trace(id, engine)?, Trace::Removed(_)) {
            let conf_state = initial_members.clone();
            return Ok((Log { hard_state, conf_state, floor, ..Log::default() }, true));
        }
        // A single initial member writes its membership with its first entry. One of several initial members votes
        // before it has any entry. A joining or returning replica first learns the leader's term.
        let is_only = conf_state.voters == [node] && floor == 0;
        if is_only || hard_state.commit > 0 {
            return Err(corrupt("its entries are missing".into()));
        }
        return Ok((Log { hard_state, conf_state, floor, ..Log::default() }, false));
    };
    let conf_state = conf_state.ok_or_else(|| corrupt("its membership is missing".into()))?;
    let mut hard_state = hard_state.ok_or_else(|| corrupt("its term is missing".into()))?;
    if applied > last {
        return Err(corrupt(format!(
            "its last entry is {last}, but the database has records up to entry {applied}; the log lost entries"
        )));
    }
    if hard_state.commit > last {
        return Err(corrupt(format!(
            "its last entry is {last}, but entries up to {} were committed",
            hard_state.commit
        )));
    }
    if first > applied + 1 {
        return Err(corrupt(format!(
            "its first entry is {first}, but the database has records only up to entry {applied}; the database \
             lost records that the log no longer has"
        )));
    }
    let mut entries: Vec<Entry> = Vec::new();
    engine.fetch_entries_to::<EntryExt>(id, first, last + 1, None, &mut entries)?;
    let mut entries: VecDeque<Entry> = entries.into();
    let is_contiguous = entries.iter().zip(first..).all(|(e, i)| e.index == i);
    if !is_contiguous || entries.back().is_none_or(|e| e.index != last) {
        return Err(corrupt("its entries have a gap".into()));
    }
    let terms = || entries.iter().map(|e| e.term);
    if terms().zip(terms().skip(1)).any(|(a, b)| a > b)
        || terms().next_back().is_none_or(|term| term > hard_state.term)
    {
        return Err(corrupt("its Raft terms are out of order".into()));
    }
    let mut before = (0, 0);
    if first > 1 {
        // The first remaining entry represents all compacted ones.
        before = entries.pop_front().map_or(before, |e| (e.index, e.term));
    }
    let conf_index = read_index(id, CONF_INDEX, engine)?.unwrap_or(0);
    // Applied entries and changes of members were committed, even if the commit index was not written yet.
    let changed = if conf_index <= last { conf_index } else { 0 };
    hard_state.commit = hard_state.commit.max(applied).max(before.0).max(changed);
    let bytes = entries.iter().map(cost).sum();
    let reported = applied;
    let log = Log {
        hard_state,
        conf_state,
        conf_index,
        floor,
        before,
        entries,
        bytes,
        reported,
        ..Log::default()
    };
    Ok((log, false))
}
