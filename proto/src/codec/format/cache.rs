//! The cache of mappings, which saves parsing and comparing a layout for each value.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::codec::layout::{Layout, Mapping, Matching, Traced};

/// The writer's layout is not valid.
pub(super) struct InvalidLayout;

/// Returns the mapping from a writer's layout, or `None` if the plain decoder reads its values.
pub(super) fn mapping(
    writer: &str,
    reader: &'static Traced,
    matching: Matching,
    ignored: &'static [&'static str],
) -> Result<Option<Arc<Mapping>>, InvalidLayout> {
    let key = Reader { address: std::ptr::from_ref(reader).addr(), matching, ignored };
    let lock = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = lock().mappings.get(&key).and_then(|writers| writers.get(writer)) {
        return Ok(known.clone());
    }
    let layout = Arc::new(Layout::parse(writer).ok_or(InvalidLayout)?);
    let mapping = Mapping::new(layout, reader, matching, ignored).map(Arc::new);
    let mut cache = lock();
    if cache.bytes > MAX_BYTES {
        *cache = Cache::EMPTY;
    }
    cache.bytes += writer.len() + reader.text().len();
    cache.mappings.entry(key).or_default().insert(writer.to_owned(), mapping.clone());
    Ok(mapping)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reader {
    address: usize,
    matching: Matching,
    ignored: &'static [&'static str],
}

struct Cache {
    /// The mappings by the text of the writer's layout, because a peer could claim any hash.
    mappings: BTreeMap<Reader, BTreeMap<String, Option<Arc<Mapping>>>>,
    /// The length of both layouts of all mappings, to which their memory is proportional.
    bytes: usize,
}

impl Cache {
    const EMPTY: Self = Self { mappings: BTreeMap::new(), bytes: 0 };
}

static CACHE: Mutex<Cache> = Mutex::new(Cache::EMPTY);

/// The size at which the cache starts over, which is about a thousand pairs of typical layouts.
const MAX_BYTES: usize = 1 << 20;
