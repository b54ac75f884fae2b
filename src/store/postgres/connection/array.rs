//! Array parameters in PostgreSQL's binary format.
//!
//! A batch sends a dozen elements for each write. Encoding them here avoids an owned value for each
//! element, and the driver's generic code.

use std::error::Error;

use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_util::bytes::BytesMut;

/// An encoded array with one dimension.
#[derive(Debug)]
pub(super) struct Array(Vec<u8>);

impl Array {
    /// Encodes an array from the binary values of its elements. `None` stands for NULL.
    pub(super) fn new<T: AsRef<[u8]>>(
        element: &Type,
        values: impl Iterator<Item = Option<T>>,
    ) -> Self {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + USUAL_BYTES * values.size_hint().0);
        bytes.resize(HEADER_BYTES, 0);
        let mut count = 0;
        let mut has_nulls = false;
        for value in values {
            count += 1;
            if let Some(value) = value {
                let value = value.as_ref();
                // The driver refuses a parameter whose size does not fit.
                let size = i32::try_from(value.len()).unwrap_or(i32::MAX);
                bytes.extend_from_slice(&size.to_be_bytes());
                bytes.extend_from_slice(value);
            } else {
                has_nulls = true;
                bytes.extend_from_slice(&(-1_i32).to_be_bytes());
            }
        }
        let (dimensions, first_index) = (1, 1);
        let header = [dimensions, has_nulls.into(), element.oid(), count, first_index];
        for (place, field) in bytes.chunks_exact_mut(size_of::<u32>()).zip(header) {
            place.copy_from_slice(&field.to_be_bytes());
        }
        Self(bytes)
    }
}

impl ToSql for Array {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

const HEADER_BYTES: usize = 5 * size_of::<u32>();
/// The size of a `bigint` element, including its length.
const USUAL_BYTES: usize = 12;
