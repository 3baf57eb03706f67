//! Creates Python's `Record`. The `__init__` of a frozen dataclass would be most of the cost of a read from a cache.

use std::sync::OnceLock;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString, PyType};
use pyo3::{IntoPyObjectExt, ffi};
use quorate::client::{Lifetime, Record};

const FIELDS: [&str; 6] = ["key", "value", "version", "created", "modified", "ttl"];

/// The class, and the names of its fields.
static CLASS: OnceLock<(Py<PyType>, [Py<PyString>; 6])> = OnceLock::new();

#[pyfunction]
pub fn set_record_type(class: Bound<'_, PyType>) {
    let names = FIELDS.map(|name| PyString::intern(class.py(), name).unbind());
    // If the package is imported again, the first class stays.
    let _ = CLASS.set((class.unbind(), names));
}

pub fn key_text<'py>(py: Python<'py>, key: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    match str::from_utf8(key) {
        Ok(text) => text.into_bound_py_any(py),
        Err(_) => PyBytes::new(py, key).call_method1("decode", ("utf-8", "surrogateescape")),
    }
}

pub fn to_python<'py>(py: Python<'py>, record: &Record) -> PyResult<Bound<'py, PyAny>> {
    let (class, names) = CLASS.get().expect("the package sets the class when it is imported");
    let ttl = if let Lifetime::Ttl(ms) = record.lifetime { Some(ms as f64 / 1000.0) } else { None };
    let values = [
        key_text(py, &record.key)?,
        PyBytes::new(py, &record.value).into_any(),
        record.version.into_bound_py_any(py)?,
        record.created.into_bound_py_any(py)?,
        record.modified.into_bound_py_any(py)?,
        ttl.into_bound_py_any(py)?,
    ];
    // SAFETY: the class is a plain one with slots, and this is what `object.__new__` does for it.
    let object =
        unsafe { Bound::from_owned_ptr_or_err(py, ffi::PyType_GenericAlloc(class.as_ptr().cast(), 0)) }?;
    for (name, value) in names.iter().zip(values) {
        // SAFETY: this is `object.__setattr__`, which borrows three live objects.
        if unsafe { ffi::PyObject_GenericSetAttr(object.as_ptr(), name.as_ptr(), value.as_ptr()) } != 0 {
            return Err(PyErr::fetch(py));
        }
    }
    Ok(object)
}
