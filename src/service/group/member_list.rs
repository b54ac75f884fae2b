//! A sorted list of group members that is cheap to copy and to change.
//!
//! The list consists of chunks that its copies share. A copy costs one pointer for each chunk, and
//! a change copies one chunk, so a join does not touch the other members of a large group.

use std::ops::Index;
use std::sync::Arc;

use super::topic::GroupMember;

/// Members sorted by the keys of their entries, which is the order of their paths.
#[derive(Debug, Clone, Default)]
pub(super) struct MemberList {
    /// No chunk is empty.
    chunks: Vec<Chunk>,
}

#[derive(Debug, Clone)]
struct Chunk {
    /// The number of members in this chunk and in all earlier chunks.
    end: usize,
    members: Arc<Vec<Arc<GroupMember>>>,
}

impl MemberList {
    pub(super) fn len(&self) -> usize {
        self.chunks.last().map_or(0, |chunk| chunk.end)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn get(&self, index: usize) -> Option<&Arc<GroupMember>> {
        let chunk = self.chunks.get(self.chunks.partition_point(|chunk| chunk.end <= index))?;
        chunk.members.get(index + chunk.members.len() - chunk.end)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<GroupMember>> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.members.iter())
    }

    /// Returns the number of members at the start of the list that satisfy `is_before`, by binary
    /// search.
    pub(super) fn partition_point(&self, is_before: impl Fn(&GroupMember) -> bool) -> usize {
        match self.chunks.get(self.first_chunk_beyond(&is_before)) {
            Some(Chunk { end, members }) => {
                end - members.len() + members.partition_point(|member| is_before(member))
            }
            None => self.len(),
        }
    }

    /// Adds a member whose key is not in the list.
    pub(super) fn insert(&mut self, member: Arc<GroupMember>) {
        let is_before = |other: &GroupMember| other.key < member.key;
        let index = self.first_chunk_beyond(is_before).min(self.chunks.len().saturating_sub(1));
        let Some(chunk) = self.chunks.get_mut(index) else {
            return self.chunks.push(Chunk { end: 1, members: Arc::new(vec![member]) });
        };
        let members = Arc::make_mut(&mut chunk.members);
        let position = members.partition_point(|other| is_before(other));
        members.insert(position, member);
        if members.len() > MAX_CHUNK {
            let members = Arc::new(members.split_off(MAX_CHUNK / 2));
            self.chunks.insert(index + 1, Chunk { end: 0, members });
        }
        self.recount(index);
    }

    /// Removes the member with this key, if there is one.
    pub(super) fn remove(&mut self, key: &str) {
        let index = self.first_chunk_beyond(|member| &*member.key < key);
        let Some(chunk) = self.chunks.get_mut(index) else { return };
        let Ok(position) = chunk.members.binary_search_by(|member| (*member.key).cmp(key)) else {
            return;
        };
        Arc::make_mut(&mut chunk.members).remove(position);
        if chunk.members.is_empty() {
            self.chunks.remove(index);
        }
        let previous = index.saturating_sub(1);
        self.merge_if_small(index);
        self.merge_if_small(previous);
        self.recount(previous);
    }

    /// Returns the index of the first chunk whose last member does not satisfy `is_before`.
    fn first_chunk_beyond(&self, is_before: impl Fn(&GroupMember) -> bool) -> usize {
        let ends_before = |chunk: &Chunk| chunk.members.last().is_some_and(|last| is_before(last));
        self.chunks.partition_point(ends_before)
    }

    /// Merges a chunk with the next chunk if both are small, so that the list keeps few chunks.
    fn merge_if_small(&mut self, index: usize) {
        let Some([chunk, next]) = self.chunks.get_mut(index..index + 2) else { return };
        if chunk.members.len() + next.members.len() <= MAX_CHUNK / 2 {
            Arc::make_mut(&mut chunk.members).extend(next.members.iter().cloned());
            self.chunks.remove(index + 1);
        }
    }

    /// Updates the ends of the chunks from `first` on.
    fn recount(&mut self, first: usize) {
        let previous = first.checked_sub(1).and_then(|index| self.chunks.get(index));
        let mut end = previous.map_or(0, |chunk| chunk.end);
        for chunk in self.chunks.iter_mut().skip(first) {
            end += chunk.members.len();
            chunk.end = end;
        }
    }
}

impl Index<usize> for MemberList {
    type Output = Arc<GroupMember>;

    fn index(&self, index: usize) -> &Self::Output {
        self.get(index).unwrap_or_else(|| unreachable!("an index comes from the same list"))
    }
}

/// The maximum number of members in a chunk. A group with 10,000 members has about as many chunks.
const MAX_CHUNK: usize = 128;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::address::Uid;
    use crate::service::group::topic::{Incarnation, Topic};

    #[test]
    fn list_matches_a_sorted_set_and_leaves_its_copies_unchanged() {
        let topic = Topic::new("t");
        let incarnation = Incarnation { uid: Uid::new(1), registration: 1 };
        let keys = |list: &MemberList| Vec::from_iter(list.iter().map(|one| one.key.to_string()));
        let mut rng = fastrand::Rng::with_seed(1);
        let mut list = MemberList::default();
        let mut expected = BTreeSet::new();
        for joins_of_ten in [9, 5, 1, 9, 0] {
            let copy = list.clone();
            let copied = keys(&copy);
            for _ in 0..4_000 {
                let key = format!("/user/{}", rng.u32(..1_000));
                list.remove(&key);
                expected.remove(&key);
                if rng.u32(..10) < joins_of_ten {
                    list.insert(topic.member(&key, key.parse().unwrap(), incarnation));
                    expected.insert(key);
                }
                assert_eq!(list.len(), expected.len());
            }
            assert_eq!(keys(&copy), copied);
            assert!(keys(&list).iter().eq(&expected));
            for (index, key) in expected.iter().enumerate() {
                assert_eq!(*list[index].key, **key);
                assert_eq!(list.partition_point(|member| *member.key < **key), index);
            }
            assert!(list.get(list.len()).is_none());
            assert!(list.chunks.len() <= 1 + 4 * list.len() / MAX_CHUNK);
        }
    }
}
