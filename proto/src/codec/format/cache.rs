//! The cache of mappings, which saves parsing and comparing a layout for each value.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::codec::layout::{Layout, Mapping, Rules, Traced};

/// The result of a comparison, which is `None` if the plain decoder reads the writer's values.
type Compared = Option<Arc<Mapping>>;

/// The writer's layout is not valid.
pub(super) struct InvalidLayout;

/// The paths of the fields that a reader discards.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ignored {
    pub(super) declared: &'static [&'static str],
    pub(super) configured: Vec<String>,
}

/// Compares a writer's layout with a type of this program.
pub(super) fn compare(
    writer: &str,
    reader: &'static Traced,
    rules: Rules,
    ignored: Ignored,
) -> Result<Compared, InvalidLayout> {
    let key = Reader { address: std::ptr::from_ref(reader).addr(), rules, ignored };
    let lock = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = lock().mappings.get(&key).and_then(|writers| writers.get(writer)) {
        return Ok(known.clone());
    }
    let layout = Layout::parse(writer).ok_or(InvalidLayout)?;
    let Ignored { declared, configured } = &key.ignored;
    let ignored: Vec<&str> =
        declared.iter().copied().chain(configured.iter().map(String::as_str)).collect();
    let compared = Mapping::compare(layout, reader, rules, &ignored);
    let mut cache = lock();
    if cache.bytes > MAX_BYTES {
        *cache = Cache::EMPTY;
    }
    cache.bytes += writer.len() + reader.text().len();
    cache.mappings.entry(key).or_default().insert(writer.to_owned(), compared.clone());
    Ok(compared)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reader {
    address: usize,
    rules: Rules,
    ignored: Ignored,
}

struct Cache {
    /// The mappings by the text of the writer's layout, because a peer could claim any hash.
    mappings: BTreeMap<Reader, BTreeMap<String, Compared>>,
    /// The length of both layouts of all mappings, to which their memory is proportional.
    bytes: usize,
}

impl Cache {
    const EMPTY: Self = Self { mappings: BTreeMap::new(), bytes: 0 };
}

static CACHE: Mutex<Cache> = Mutex::new(Cache::EMPTY);

/// The size at which the cache starts over, which is about a thousand pairs of typical layouts.
const MAX_BYTES: usize = 1 << 20;
