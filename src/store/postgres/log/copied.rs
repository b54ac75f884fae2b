//! Terms and positions in a database that has received a copy of a file.
//!
//! Followers keep their positions by term, also in stores that were not copied. Copied records
//! therefore keep their terms, and new records continue the last term of their journal.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::offsets::gaps::prefix_sql;
use crate::store::postgres::writer::batch::escape;
use crate::store::{StoreError, Term};

impl PostgresBackend {
    pub(crate) fn read_term(
        self: &Arc<Self>,
        journal: &str,
        record: u64,
    ) -> Result<Term, StoreError> {
        // All nodes append to the same store, whose timestamps distinguish records, so a single
        // term is enough.
        let own = Term { id: self.identity.id(), ..Term::default() };
        if !self.is_copy.load(Ordering::Acquire) {
            return Ok(own);
        }
        let rows = self.query(TERM, vec![Arg::text(escape(journal)), Arg::number(record)])?;
        let Some(row) = rows.first() else { return Ok(own) };
        let id = row.get::<_, Option<&str>>(0).and_then(|id| u128::from_str_radix(id, 16).ok());
        let until = Some(number(row, 2)).filter(|next| *next > 0);
        Ok(Term { id: id.unwrap_or(own.id), first: number(row, 1), until })
    }

    /// Assigns the copied positions of an actor, in all terms, to the owner of `key`.
    ///
    /// The last field of a key names a node or a follower. Keys from a file lack that field, and
    /// the file does not know its node, so the first owner that asks takes the positions.
    pub(crate) fn adopt_positions(self: &Arc<Self>, key: &str) -> Result<(), StoreError> {
        let parts = key.get(..16).zip(key.get(32..).and_then(|rest| rest.rsplit_once('\0')));
        let may_adopt = self.is_copy.load(Ordering::Acquire) && !self.target.is_read_only();
        let parts = parts.filter(|_| may_adopt);
        let Some((store, (actor, owner))) = parts else { return Ok(()) };
        let args = [store, actor, &format!("\0{owner}")].map(|text| Arg::text(escape(text)));
        self.query(&ADOPT, args.into()).map(drop)
    }
}

const TERM: &str = "SELECT term.id, term.first, \
    (SELECT min(first) FROM tellwire.terms WHERE journal = j.id AND first > $2) \
    FROM tellwire.journals j LEFT JOIN LATERAL (SELECT id, first FROM tellwire.terms \
    WHERE journal = j.id AND first <= $2 ORDER BY first DESC LIMIT 1) term ON true \
    WHERE j.name = $1";
/// Renames positions together with their gaps. Hexadecimal digits sort before `g`.
static ADOPT: LazyLock<String> = LazyLock::new(|| {
    let old = prefix_sql("adopted.old");
    let new = format!("{} || substr(it.key, 21) || $3", prefix_sql("adopted.key"));
    format!(
        "WITH adopted AS (UPDATE tellwire.handled it SET key = it.key || $3 \
         WHERE it.key >= $1 AND it.key < $1 || 'g' AND substr(it.key, 33) = $2 \
         AND NOT EXISTS (SELECT FROM tellwire.handled taken WHERE taken.key = it.key || $3) \
         RETURNING it.key, left(it.key, -length($3)) AS old) \
         UPDATE tellwire.handled it SET key = {new} FROM adopted \
         WHERE it.key > {old} AND it.key < {old} || 'g' AND substr(it.key, 37) = adopted.old \
         AND NOT EXISTS (SELECT FROM tellwire.handled taken WHERE taken.key = {new})"
    )
});
