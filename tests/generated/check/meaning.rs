//! The oracle: what a value means, in terms of permanent identities, without serde or layouts.

use std::collections::BTreeMap;

/// The identity of a field or variant, which a rename keeps and a replacement changes.
pub(crate) type Id = usize;

/// The contents of a value. `Some(x)` means the same as `x`, and a number has no type.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum Meaning {
    #[default]
    Nothing,
    Number(String),
    Text(String),
    Flag(bool),
    List(Vec<Meaning>),
    Fields(BTreeMap<Id, Meaning>),
    Variant {
        id: Id,
        /// The variant that was merged into this variant.
        absorbed: Option<Id>,
        content: Box<Meaning>,
    },
}

pub(crate) trait Meaningful {
    fn meaning(&self) -> Meaning;
}

impl Meaning {
    pub(crate) fn list(items: &[&dyn Meaningful]) -> Self {
        Self::List(items.iter().map(|item| item.meaning()).collect())
    }

    pub(crate) fn fields(fields: &[(Id, &dyn Meaningful)]) -> Self {
        Self::Fields(fields.iter().map(|(id, field)| (*id, field.meaning())).collect())
    }

    pub(crate) fn variant(id: Id, absorbed: Option<Id>, content: Self) -> Self {
        Self::Variant { id, absorbed, content: Box::new(content) }
    }

    /// Returns whether `read` is a correct reading of this value.
    ///
    /// The reader may lack a field, and a field that the writer lacks must have its default. So may
    /// the fields in `deleted`.
    pub(crate) fn is_read_as(&self, read: &Self, deleted: &[Id]) -> bool {
        match (self, read) {
            (Self::List(written), Self::List(read)) => {
                written.len() == read.len()
                    && written.iter().zip(read).all(|(item, read)| item.is_read_as(read, deleted))
            }
            (Self::Fields(written), Self::Fields(read)) => read.iter().all(|(id, read)| {
                let field = written.get(id);
                field.is_some_and(|field| field.is_read_as(read, deleted))
                    || read.is_default() && (field.is_none() || deleted.contains(id))
            }),
            (
                Self::Variant { id, content, .. },
                Self::Variant { id: to, absorbed, content: read },
            ) => (id == to || Some(id) == absorbed.as_ref()) && content.is_read_as(read, deleted),
            _ => self == read,
        }
    }

    fn is_default(&self) -> bool {
        [Self::Nothing, 0_u8.meaning(), String::new().meaning(), false.meaning()].contains(self)
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Meaningful for $number {
            fn meaning(&self) -> Meaning {
                Meaning::Number(self.to_string())
            }
        }
    )*};
}

numbers!(u8, u16, u32, u64, i8, i32, i64);

impl Meaningful for f64 {
    fn meaning(&self) -> Meaning {
        // Without a precision, a large number would be printed with rounded digits.
        Meaning::Number(if self.fract() == 0.0 {
            format!("{self:.0}")
        } else {
            format!("{self:e}")
        })
    }
}

impl Meaningful for String {
    fn meaning(&self) -> Meaning {
        Meaning::Text(self.clone())
    }
}

impl Meaningful for bool {
    fn meaning(&self) -> Meaning {
        Meaning::Flag(*self)
    }
}

impl<T: Meaningful> Meaningful for Option<T> {
    fn meaning(&self) -> Meaning {
        self.as_ref().map_or(Meaning::Nothing, T::meaning)
    }
}

impl<T: Meaningful> Meaningful for Vec<T> {
    fn meaning(&self) -> Meaning {
        Meaning::List(self.iter().map(T::meaning).collect())
    }
}

impl<T: Meaningful> Meaningful for BTreeMap<u16, T> {
    fn meaning(&self) -> Meaning {
        Meaning::List(self.iter().map(|(key, value)| Meaning::list(&[key, value])).collect())
    }
}

impl<A: Meaningful, B: Meaningful> Meaningful for (A, B) {
    fn meaning(&self) -> Meaning {
        Meaning::list(&[&self.0, &self.1])
    }
}
