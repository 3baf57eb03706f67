//! Supervision of actix actors: the crate [`actix_supervision`] under the names that Quorate has released.
//!
//! New programs should depend on that crate. Its [guide](actix_supervision::guide) applies here, too, with these
//! differences:
//!
//! | here | in the crate |
//! |---|---|
//! | [`ChildSpec`], [`Child`] | `Child`, `AnyChild` |
//! | [`Supervisor`], [`SupervisorRef`] | `Tree`, `TreeRef` |
//! | [`Registry::status`] returns what a node sends to `quorate tree` | it returns a `Status` |
//! | [`Exit`] has fewer variants | it tells hangs and failed starts apart |
//! | starts and waits have no limit without [`Supervisor::progress_timeout`] | the limits are 60 s |
//! | a failed root never ends the process by itself | it does if no task waits for it |
//!
//! ```
//! use std::future::pending;
//! use quorate::actors::supervision::{ChildSpec, Exit, FutureActor, Registry, Strategy, Supervisor};
//!
//! actix::System::new().block_on(async {
//!     let app = Supervisor::new("app", Strategy::OneForOne)
//!         .child(ChildSpec::new("job", |_| FutureActor::new(pending())))
//!         .on_give_up(|_| std::process::exit(70))
//!         .start(&Registry::new(42));
//!     app.ready().await.expect("all children start");
//!     assert_eq!(app.stop_child("job").await, Ok(Exit::Stopped));
//!     app.shutdown().await;
//! });
//! ```

pub use actix_supervision::{
    ActorId, ActorSlot, AnyChild as Child, AskError, Child as ChildSpec, Fair, FutureActor, Gone,
    NoSuchActor, Place, Port, Restart, Strategy, current_actor, install_panic_hook,
};
pub use exit::{ChildError, Exit};
pub use registry::{Registry, Watchdog};
pub use supervisor::{Pending, Supervisor, SupervisorRef};

mod exit;
mod registry;
mod supervisor;
