//! Primitive replies: conversion between Python values and Rust's `()`, numbers, `bool` and
//! `String`, which need no user-defined manifest.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyFloat, PyInt, PyString};
use tellwire::codec::{Bincode, Codec, MADE, RemoteMessage};
use tellwire::node::{ReplyTo, TellError};

use crate::failure::Failure;

macro_rules! plain {
    ($py:ident $wire_name:ident $payload:ident: $($plain:ty),*) => {
        $(if is::<$plain>($wire_name) {
            return Some(read_as::<$plain>($py, $payload));
        })*
    };
}

/// Decodes a primitive reply, or returns `None` if `wire_name` denotes a user-defined message. A
/// composite reply yields an error.
pub(crate) fn read(py: Python<'_>, wire_name: &str, payload: &[u8]) -> Option<PyResult<Py<PyAny>>> {
    if is::<()>(wire_name) {
        return Some(Ok(py.None()));
    }
    plain!(py wire_name payload: bool, String, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64);
    let is_composite = wire_name.split_once(':').is_some_and(|(_, name)| name.starts_with(MADE));
    let text = "a `Result`, `Option` or `Vec` reply cannot be decoded in Python; wrap the reply \
                in a struct that is registered with `remote_messages!`";
    is_composite.then(|| Err(Failure::new("UnexpectedReply", text).into_error(py)))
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

/// Replies with a primitive value. If `value` has another type, returns the unused reply handle as
/// the error.
pub(crate) fn reply(
    reply: ReplyTo,
    value: &Bound<'_, PyAny>,
) -> Result<Result<(), TellError>, ReplyTo> {
    if value.is_none() || reply.is_of_record() {
        return Ok(reply.reply(&()));
    }
    // Check `bool` first, because `bool` is a subclass of `int` in Python.
    if let Ok(value) = value.cast::<PyBool>() {
        return Ok(reply.reply(&value.is_true()));
    }
    if value.is_instance_of::<PyInt>() {
        if let Ok(value) = value.extract::<i64>() {
            return Ok(reply.reply(&value));
        }
    }
    if let Ok(value) = value.cast::<PyFloat>() {
        return Ok(reply.reply(&value.value()));
    }
    if let Some(value) =
        value.cast::<PyString>().ok().and_then(|text| text.extract::<String>().ok())
    {
        return Ok(reply.reply(&value));
    }
    Err(reply)
}
