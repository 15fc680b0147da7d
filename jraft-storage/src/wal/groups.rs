//! The state of all groups in a log, and how each record changes it.
//!
//! The writer and recovery both apply control records with [`Groups::apply`], so that a replay
//! yields the state that the writer had. The tests `recovers_from_crash_at_any_operation` and
//! `survives_random_truncations_and_crashes` compare the replayed state with a model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jraft_spi::{GroupId, LogIndex};

use super::index::{GroupIndex, LiveBytes};
use super::names::Names;
use super::record::{Fields, Header, Kind, MALFORMED, RecordError, push_bytes, to_u32};

/// The groups of a log.
pub(super) struct Groups {
    /// By the number that identifies a group in records. Numbers are never reused.
    pub(super) by_number: BTreeMap<u32, Group>,
    pub(super) numbers: BTreeMap<GroupId, u32>,
    pub(super) next_number: u32,
    pub(super) live: LiveBytes,
    /// The groups whose [`GroupState`] has changed without a record. The next batch persists it.
    pub(super) changed: BTreeSet<u32>,
    /// The groups whose suspect index has risen since [`Self::take_corrupt_entries`] was called.
    newly_suspect: BTreeSet<u32>,
    /// Whether a group was added or removed since the file `GROUPS` was written.
    pub(super) have_names_changed: bool,
}

pub(super) struct Group {
    pub(super) state: GroupState,
    pub(super) index: GroupIndex,
    /// Whether the group's `LogStorage` exists.
    pub(super) is_open: bool,
    /// Whether the group has been opened since recovery.
    pub(super) was_opened: bool,
    /// Whether to verify all entries when the group is next opened, even if it is not suspect.
    pub(super) needs_verification: bool,
}

/// What the log stores about a group besides its entries.
#[derive(Clone)]
pub(super) struct GroupState {
    pub(super) name: GroupId,
    pub(super) incarnation: u64,
    /// The Raft metadata. Empty if none was saved.
    pub(super) meta: Bytes,
    /// Describes a data loss that the node has not cleared yet.
    pub(super) data_loss: Option<String>,
    /// The highest index whose entry may be corrupt, or 0.
    pub(super) suspect_index: u64,
}

impl Group {
    /// Returns whether the log may contain a corrupt entry, and must be verified when it is opened.
    pub(super) fn is_suspect(&self) -> bool {
        self.state.suspect_index >= self.index.range().start
    }
}

impl GroupState {
    pub(super) const fn new(name: GroupId, incarnation: u64) -> Self {
        Self { name, incarnation, meta: Bytes::new(), data_loss: None, suspect_index: 0 }
    }

    /// Returns the header and the body of a state record.
    pub(super) fn encode(&self, number: u32, index: &GroupIndex) -> (Header, Vec<u8>) {
        let mut body = Vec::new();
        body.extend(self.incarnation.to_le_bytes());
        body.extend(self.suspect_index.to_le_bytes());
        push_bytes(&mut body, self.name.as_str().as_bytes());
        push_bytes(&mut body, &self.meta);
        push_bytes(&mut body, self.data_loss.as_deref().unwrap_or_default().as_bytes());
        index.encode_summary(&mut body);
        let range = index.range();
        (Header { b: range.end, ..Header::new(Kind::State, number, range.start) }, body)
    }

    pub(super) fn decode(header: &Header, body: &[u8]) -> Result<(Self, GroupIndex), RecordError> {
        if header.count != 0 {
            return Err(RecordError::Unsupported("unknown group flag"));
        }
        if matches!(header.group, 0 | u32::MAX) {
            return Err("invalid group number".into());
        }
        let mut fields = Fields(body);
        let state = Self {
            incarnation: fields.u64()?,
            suspect_index: fields.u64()?,
            name: fields.text()?.parse().map_err(|_| MALFORMED)?,
            meta: Bytes::copy_from_slice(fields.bytes()?),
            data_loss: Some(fields.text()?.to_owned()).filter(|text| !text.is_empty()),
        };
        let index = GroupIndex::decode_summary(header.a..header.b, &mut fields)?;
        fields.finish()?;
        Ok((state, index))
    }
}

impl Groups {
    pub(super) fn new() -> Self {
        Self {
            by_number: BTreeMap::new(),
            numbers: BTreeMap::new(),
            next_number: 1,
            live: LiveBytes::default(),
            changed: BTreeSet::new(),
            newly_suspect: BTreeSet::new(),
            have_names_changed: false,
        }
    }

    pub(super) fn names(&self) -> Names {
        self.by_number.iter().map(|(&number, group)| (number, group.state.name.clone())).collect()
    }

    /// Applies a record that changes a group, other than a record with entries.
    pub(super) fn apply(&mut self, header: &Header, body: &[u8]) -> Result<(), RecordError> {
        if header.kind == Kind::State {
            return self.apply_state(header, body);
        }
        let group = self.by_number.get_mut(&header.group).ok_or(UNKNOWN_GROUP)?;
        match header.kind {
            Kind::TruncatePrefix => group.index.truncate_prefix(header.a, &mut self.live),
            Kind::TruncateSuffix => group.index.truncate_suffix(header.a, &mut self.live),
            Kind::Reset if header.a != 0 => {
                group.index.reset(header.a, &mut self.live);
                group.state.suspect_index = 0;
            }
            Kind::Meta => group.state.meta = Bytes::copy_from_slice(body),
            Kind::Remove => self.remove(header.group),
            _ => return Err(MALFORMED.into()),
        }
        Ok(())
    }

    fn apply_state(&mut self, header: &Header, body: &[u8]) -> Result<(), RecordError> {
        let (state, index) = GroupState::decode(header, body)?;
        let Some(group) = self.by_number.get_mut(&header.group) else {
            self.insert(header.group, state, index);
            return Ok(());
        };
        if group.index.range() != index.range() {
            return Err("group state contradicts the earlier records".into());
        }
        // The names differ if the record that created the group is corrupt.
        self.numbers.remove(&group.state.name);
        self.numbers.insert(state.name.clone(), header.group);
        group.state = state;
        Ok(())
    }

    /// Replaces the name of an existing group.
    pub(super) fn rename(&mut self, number: u32, name: GroupId) {
        let group = self.by_number.get_mut(&number).expect("the group exists");
        self.numbers.remove(&group.state.name);
        group.state.name = name.clone();
        self.numbers.insert(name, number);
    }

    /// Adds a group. It replaces a group of the same name, which exists only if the record of that
    /// group's removal was lost.
    pub(super) fn insert(&mut self, number: u32, state: GroupState, index: GroupIndex) {
        if let Some(&removed) = self.numbers.get(&state.name) {
            self.remove(removed);
        }
        self.next_number = self.next_number.max(number + 1);
        self.numbers.insert(state.name.clone(), number);
        let group =
            Group { state, index, is_open: false, was_opened: false, needs_verification: false };
        let replaced = self.by_number.insert(number, group);
        assert!(replaced.is_none(), "two groups must not have the same number");
        self.have_names_changed = true;
    }

    fn remove(&mut self, number: u32) {
        let Some(mut group) = self.by_number.remove(&number) else { return };
        group.index.reset(1, &mut self.live);
        self.numbers.remove(&group.state.name);
        self.changed.remove(&number);
        self.have_names_changed = true;
    }

    /// Notes that entry `index` of a group may be corrupt.
    pub(super) fn mark_suspect(&mut self, number: u32, index: u64) {
        if let Some(group) = self.by_number.get_mut(&number)
            && group.state.suspect_index < index
        {
            group.state.suspect_index = index;
            self.changed.insert(number);
            self.newly_suspect.insert(number);
        }
    }

    /// Makes all groups verify their entries if any group is suspect. A bad sector holds records of
    /// many groups, and each would otherwise need a restart of its own when it reads them.
    pub(super) fn verify_all_if_any_is_suspect(&mut self) {
        if self.by_number.values().any(Group::is_suspect) {
            for group in self.by_number.values_mut() {
                group.needs_verification = true;
            }
        }
    }

    /// Returns the highest corrupt entry of each open group in which any read has found a new one
    /// since the previous call.
    pub(super) fn take_corrupt_entries(&mut self) -> Vec<(GroupId, LogIndex)> {
        let newly_suspect = std::mem::take(&mut self.newly_suspect);
        newly_suspect
            .iter()
            .filter_map(|number| self.by_number.get(number))
            .filter(|group| group.is_open && group.is_suspect())
            .map(|group| (group.state.name.clone(), LogIndex(group.state.suspect_index)))
            .collect()
    }

    /// Records a data loss in a group, unless it has recorded an earlier one.
    pub(super) fn mark_lost(&mut self, number: u32, reason: &str) {
        if let Some(group) = self.by_number.get_mut(&number) {
            group.state.data_loss.get_or_insert_with(|| reason.to_owned());
            self.changed.insert(number);
        }
    }

    pub(super) fn mark_all_lost(&mut self, reason: &str) {
        let numbers: Vec<u32> = self.by_number.keys().copied().collect();
        for number in numbers {
            self.mark_lost(number, reason);
        }
    }

    /// Returns the records of the first batch of the segment that follows `previous_segment`.
    pub(super) fn checkpoint(&self, previous_segment: u64) -> Vec<(Header, Vec<u8>)> {
        // The `Start` record lists the segments with live entries, so their sizes must be exact.
        debug_assert!(
            self.live.is_sum_of(self.by_number.values().flat_map(|group| group.index.stretches())),
            "the live bytes of each segment must equal the size of its stretches"
        );
        let segments = self.live.by_segment.keys();
        let start = Header::new(Kind::Start, 0, self.next_number.into());
        let start = Header { count: to_u32(segments.len()), ..start };
        let mut records =
            vec![(start, segments.flat_map(|segment| segment.to_le_bytes()).collect())];

        for (&number, Group { state, index, .. }) in &self.by_number {
            records.push(state.encode(number, index));
            let mut header = Header::new(Kind::Index, number, 0);
            let mut body = Vec::new();
            for stretch in index.stretches().filter(|stretch| stretch.segment == previous_segment) {
                stretch.encode(&mut body);
                header.count += 1;
            }
            if header.count > 0 {
                records.push((header, body));
            }
        }
        records
    }
}

/// The reason given for a record of a group that does not exist.
pub(super) const UNKNOWN_GROUP: &str = "record of an unknown group";
