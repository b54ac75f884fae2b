//! Scalars: the leaves of a layout, and the exact conversions between them.

use serde::{Deserialize, Serialize};

use crate::codec::bincode::{ReadError, Reader, append};

/// A type without parts. The discriminant is the tag in a tagged value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scalar {
    Unit,
    Bool,
    U8,
    U16,
    U32,
    U64,
    U128,
    I8,
    I16,
    I32,
    I64,
    I128,
    F32,
    F64,
    Char,
    Str,
    Bytes,
    /// A part that the tracer has not reached. Nothing is known about its encoding.
    Opaque,
}

/// The value of a scalar.
#[derive(Debug, Clone, Copy)]
pub(super) enum Value<'de> {
    Unit,
    Bool(bool),
    Unsigned(u128),
    Signed(i128),
    F32(f32),
    F64(f64),
    Char(char),
    Str(&'de str),
    Bytes(&'de [u8]),
}

impl Scalar {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(scalar, _)| *scalar)
    }

    pub(super) fn name(self) -> &'static str {
        NAMES.iter().find(|(scalar, _)| *scalar == self).map_or("", |(_, name)| name)
    }

    /// Returns whether the decoder of `reader` never misreads a value of this type, and never
    /// fails for lack of range.
    pub(super) fn is_encoded_like(self, reader: Self) -> bool {
        let widens_within = |first, last| first <= self && self <= reader && reader <= last;
        self == reader
            || widens_within(Self::U16, Self::U128)
            || widens_within(Self::I16, Self::I128)
            || [self, reader].iter().all(|scalar| matches!(scalar, Self::Bool | Self::U8))
            || self.is_blob() && reader.is_blob()
    }

    /// Returns whether some values of this type convert exactly to `reader`.
    pub(super) fn converts_to(self, reader: Self) -> bool {
        let is_number = |scalar| (Self::U8..=Self::F64).contains(&scalar);
        self == reader || is_number(self) && is_number(reader) || self.is_blob() && reader.is_blob()
    }

    /// Returns whether every value of this type converts exactly to `reader`.
    pub(super) fn always_fits(self, reader: Self) -> bool {
        let extremes = match self {
            _ if self == reader => return true,
            Self::U8 | Self::U16 | Self::U32 | Self::U64 | Self::U128 => {
                let bits = 8 << (self as u32 - Self::U8 as u32);
                [Value::Unsigned(u128::MAX >> (128 - bits)); 2]
            }
            Self::I8 | Self::I16 | Self::I32 | Self::I64 | Self::I128 => {
                let bits = 8 << (self as u32 - Self::I8 as u32);
                [i128::MIN, i128::MAX].map(|extreme| Value::Signed(extreme >> (128 - bits)))
            }
            _ => {
                return matches!((self, reader), (Self::F32, Self::F64) | (Self::Str, Self::Bytes));
            }
        };
        extremes.into_iter().all(|value| reader.write(value, &mut Vec::new()).is_some())
    }

    /// Returns whether the encoding is that of a list of bytes.
    pub(super) fn is_blob(self) -> bool {
        matches!(self, Self::Str | Self::Bytes)
    }

    /// Returns the width in bytes of a number whose sequences are copied in bulk.
    pub(super) fn bulk_width(self) -> Option<usize> {
        match self {
            Self::U8 | Self::I8 => Some(1),
            Self::F32 => Some(4),
            Self::F64 => Some(8),
            _ => None,
        }
    }

    /// Returns the input behind a value, or `None` if [`read`](Self::read) would fail.
    #[inline(always)]
    pub(super) fn skip(self, input: &[u8]) -> Option<&[u8]> {
        let mut input = Reader::new(input);
        let is_valid = if self == Self::Str {
            let bytes = <&[u8]>::deserialize(&mut input).ok()?;
            bytes.is_ascii() || std::str::from_utf8(bytes).is_ok()
        } else {
            self.read(&mut input).is_ok()
        };
        is_valid.then_some(input.remaining)
    }

    #[inline(always)]
    pub(super) fn read<'de>(self, input: &mut Reader<'de>) -> Result<Value<'de>, ReadError> {
        Ok(match self {
            Self::Unit => Value::Unit,
            Self::Bool => Value::Bool(bool::deserialize(input)?),
            Self::U8 => Value::Unsigned(u8::deserialize(input)?.into()),
            Self::U16 => Value::Unsigned(u16::deserialize(input)?.into()),
            Self::U32 => Value::Unsigned(u32::deserialize(input)?.into()),
            Self::U64 => Value::Unsigned(u64::deserialize(input)?.into()),
            Self::U128 => Value::Unsigned(u128::deserialize(input)?),
            Self::I8 => Value::Signed(i8::deserialize(input)?.into()),
            Self::I16 => Value::Signed(i16::deserialize(input)?.into()),
            Self::I32 => Value::Signed(i32::deserialize(input)?.into()),
            Self::I64 => Value::Signed(i64::deserialize(input)?.into()),
            Self::I128 => Value::Signed(i128::deserialize(input)?),
            Self::F32 => Value::F32(f32::deserialize(input)?),
            Self::F64 => Value::F64(f64::deserialize(input)?),
            Self::Char => Value::Char(char::deserialize(input)?),
            Self::Str => Value::Str(<&str>::deserialize(input)?),
            Self::Bytes => Value::Bytes(<&[u8]>::deserialize(input)?),
            Self::Opaque => return Err(ReadError),
        })
    }

    /// Appends a value as this type. Returns `None` unless the type holds the value exactly.
    pub(super) fn write(self, value: Value<'_>, out: &mut Vec<u8>) -> Option<()> {
        match (self, value) {
            (Self::Unit, Value::Unit) => {}
            (Self::Bool, Value::Bool(flag)) => write(flag, out),
            (Self::U8, _) => write(value.to_integer::<u8>()?, out),
            (Self::U16, _) => write(value.to_integer::<u16>()?, out),
            (Self::U32, _) => write(value.to_integer::<u32>()?, out),
            (Self::U64, _) => write(value.to_integer::<u64>()?, out),
            (Self::U128, _) => write(value.to_integer::<u128>()?, out),
            (Self::I8, _) => write(value.to_integer::<i8>()?, out),
            (Self::I16, _) => write(value.to_integer::<i16>()?, out),
            (Self::I32, _) => write(value.to_integer::<i32>()?, out),
            (Self::I64, _) => write(value.to_integer::<i64>()?, out),
            (Self::I128, _) => write(value.to_integer::<i128>()?, out),
            (Self::F32, _) => write(value.to_f32()?, out),
            (Self::F64, _) => write(value.to_f64()?, out),
            (Self::Char, Value::Char(letter)) => write(letter, out),
            (Self::Str | Self::Bytes, Value::Str(text)) => write(text, out),
            (Self::Str, Value::Bytes(bytes)) => write(std::str::from_utf8(bytes).ok()?, out),
            (Self::Bytes, Value::Bytes(bytes)) => {
                write(bytes.len(), out);
                out.extend_from_slice(bytes);
            }
            _ => return None,
        }
        Some(())
    }
}

#[expect(clippy::cast_possible_truncation, reason = "each cast is checked for exactness")]
impl Value<'_> {
    #[inline]
    pub(super) fn to_integer<T: TryFrom<u128> + TryFrom<i128>>(self) -> Option<T> {
        match self {
            Self::Unsigned(number) => T::try_from(number).ok(),
            Self::Signed(number) => T::try_from(number).ok(),
            _ => {
                // The comparison also excludes NaN and the infinities.
                let is_exact = |number: &f64| number.fract() == 0.0 && number.abs() < TWO_TO_127;
                T::try_from(self.to_f64().filter(is_exact)? as i128).ok()
            }
        }
    }

    fn to_f32(self) -> Option<f32> {
        if let Self::F32(number) = self {
            return Some(number);
        }
        let wide = self.to_f64()?;
        Some(wide as f32).filter(|narrow| f64::from(*narrow) == wide || wide.is_nan())
    }

    fn to_f64(self) -> Option<f64> {
        let has_few_digits = |number: u128| {
            u128::BITS.saturating_sub(number.leading_zeros() + number.trailing_zeros())
                <= f64::MANTISSA_DIGITS
        };
        match self {
            Self::F32(number) => Some(number.into()),
            Self::F64(number) => Some(number),
            Self::Unsigned(number) => has_few_digits(number).then_some(number as f64),
            Self::Signed(number) => has_few_digits(number.unsigned_abs()).then_some(number as f64),
            _ => None,
        }
    }
}

/// Appends a primitive value in bincode, which cannot fail without a size limit.
pub(super) fn write(value: impl Serialize, out: &mut Vec<u8>) {
    drop(append(&value, out, usize::MAX));
}

const TWO_TO_127: f64 = (1_u128 << 127) as f64;
const NAMES: [(Scalar, &str); 18] = [
    (Scalar::Unit, "unit"),
    (Scalar::Bool, "bool"),
    (Scalar::U8, "u8"),
    (Scalar::U16, "u16"),
    (Scalar::U32, "u32"),
    (Scalar::U64, "u64"),
    (Scalar::U128, "u128"),
    (Scalar::I8, "i8"),
    (Scalar::I16, "i16"),
    (Scalar::I32, "i32"),
    (Scalar::I64, "i64"),
    (Scalar::I128, "i128"),
    (Scalar::F32, "f32"),
    (Scalar::F64, "f64"),
    (Scalar::Char, "char"),
    (Scalar::Str, "str"),
    (Scalar::Bytes, "bytes"),
    (Scalar::Opaque, "opaque"),
];
