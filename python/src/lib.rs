//! `quorate._native`: the Rust client for Python. `python/quorate/_native.pyi` describes what it offers.
//!
//! Each connection has a thread that runs the client. A method of the connection starts a *call* there, and returns at
//! once. When the call is complete, that thread makes a descriptor readable, for which Python waits in its own way.
//! So Ctrl-C, gevent and asyncio need nothing from this crate.
//!
//! Rust threads never call Python, and no function releases the GIL. Either could crash an interpreter that exits.

mod caches;
mod calls;
mod connection;
mod fork;
mod holds;
mod notices;
mod outcome;
mod records;
mod streams;
mod thread;
mod waker;
mod writes;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    fork::install_handlers()?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add("Failed", module.py().get_type::<outcome::Failed>())?;
    module.add_function(wrap_pyfunction!(fork::generation, module)?)?;
    module.add_function(wrap_pyfunction!(connection::resolve, module)?)?;
    module.add_function(wrap_pyfunction!(records::set_record_type, module)?)?;
    module.add_class::<caches::View>()?;
    module.add_class::<notices::Notices>()?;
    module.add_class::<connection::OwnKeys>()?;
    module.add_class::<calls::Call>()?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<waker::Waker>()
}
