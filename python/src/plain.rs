//! Primitive replies: conversion between Python values and Rust's `()`, numbers, `bool` and
//! `String`, which need no user-defined manifest.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyFloat, PyInt, PyString};
use tellwire::codec::{Bincode, Codec, RemoteMessage, spelled};

use crate::failure::Failure;

macro_rules! plain {
    ($py:ident $wire_name:ident $payload:ident: $($plain:ty),*) => {
        $(if is::<$plain>($wire_name) {
            return Some(read_as::<$plain>($py, $payload));
        })*
    };
}

/// Decodes a primitive reply, or returns `None` if `wire_name` denotes any other type.
pub(crate) fn read(py: Python<'_>, wire_name: &str, payload: &[u8]) -> Option<PyResult<Py<PyAny>>> {
    if is::<()>(wire_name) {
        return Some(Ok(py.None()));
    }
    plain!(py wire_name payload: bool, String, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64);
    None
}

fn is<M: RemoteMessage>(wire_name: &str) -> bool {
    wire_name.strip_prefix("bincode:") == Some(M::MANIFEST)
}

fn read_as<M>(py: Python<'_>, payload: &[u8]) -> PyResult<Py<PyAny>>
where
    M: RemoteMessage + for<'py> IntoPyObject<'py>,
    Bincode: Codec<M>,
{
    let value = <Bincode as Codec<M>>::decode(payload);
    value.map_err(|error| Failure::new("UnexpectedReply", error).into_error(py))?.into_py_any(py)
}

/// Returns the wire name and the payload of a primitive value, or `None` for any other value.
pub(crate) fn encode(value: &Bound<'_, PyAny>) -> Option<(String, Vec<u8>)> {
    if value.is_none() {
        return encode_as(&());
    }
    // Check `bool` first, because `bool` is a subclass of `int` in Python.
    if let Ok(value) = value.cast::<PyBool>() {
        return encode_as(&value.is_true());
    }
    if value.is_instance_of::<PyInt>() {
        return encode_as(&value.extract::<i64>().ok()?);
    }
    if let Ok(value) = value.cast::<PyFloat>() {
        return encode_as(&value.value());
    }
    encode_as(&value.cast::<PyString>().ok()?.extract::<String>().ok()?)
}

fn encode_as<M: RemoteMessage>(value: &M) -> Option<(String, Vec<u8>)> {
    let mut payload = Vec::new();
    tellwire::codec::encode(value, &mut payload).ok()?;
    Some((["bincode:", M::MANIFEST].concat(), payload))
}

/// Returns the wire name and the payload of a primitive value, or `None` for any other value.
#[pyfunction]
pub(crate) fn encode_plain(value: &Bound<'_, PyAny>) -> Option<(String, Vec<u8>)> {
    encode(value)
}

/// Returns a tuple with the primitive value, or `None` if `wire_name` denotes any other type.
#[pyfunction]
pub(crate) fn decode_plain(
    py: Python<'_>,
    wire_name: &str,
    payload: &[u8],
) -> PyResult<Option<(Py<PyAny>,)>> {
    Ok(read(py, wire_name, payload).transpose()?.map(|value| (value,)))
}

/// Returns the hash in the manifest of a composite type that is written as in Rust, such as
/// `Vec<shop.v1.Item>`. Returns `None` if the type is not a valid composite.
#[pyfunction]
pub(crate) fn composite_hash(expression: &str) -> Option<String> {
    let wire_name = spelled(&format!("json:{expression}"))?;
    Some(wire_name.rsplit_once('.')?.1.to_owned())
}
