//! Tests the panic hook and other logs. The hook and the loggers are global, so the test runs in its own process.

use std::io::Write;
use std::process::Command;
use std::sync::{Arc, Mutex};

use crate::support::{Boom, Journal, fixed_delays, paused, probe, settle};
use actix_supervision::{ActorSlot, Registry, Tree, install_panic_hook};

#[derive(Clone, Default)]
struct Captured(Arc<Mutex<Vec<u8>>>);

impl Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn only_panics_of_actors_are_logged() {
    const NAME: &str = "hook::only_panics_of_actors_are_logged";
    const CHILD_PROCESS: &str = "SUPERVISION_TEST_CHILD_PROCESS";
    if std::env::var_os(CHILD_PROCESS).is_none() {
        let program = std::env::current_exe().expect("the path of this program");
        let run = Command::new(program)
            .args(["--exact", NAME])
            .env(CHILD_PROCESS, "1")
            .env_remove("RUST_BACKTRACE")
            .output()
            .expect("the program starts");
        let text = String::from_utf8_lossy(&run.stdout);
        assert!(run.status.success() && text.contains("1 passed"), "{text}");
        return;
    }
    let previous = Arc::new(Mutex::new(Vec::new()));
    let exits = previous.clone();
    std::panic::set_hook(Box::new(move |info| {
        let text = info.payload().downcast_ref::<&str>().map_or_else(String::new, ToString::to_string);
        exits.lock().unwrap().push(text);
    }));
    install_panic_hook();
    install_panic_hook();
    let log = Captured::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).finish();
    tracing::subscriber::with_default(subscriber, || {
        paused(async {
            let (journal, slot) = (Journal::new(), ActorSlot::new("a"));
            let registry = Registry::new(1);
            let spec = Tree::new("top").policy(fixed_delays());
            let top = spec.child(probe("a", &journal).slot(&slot)).start_in(&registry);
            top.ready().await.expect("it starts");
            slot.port::<Boom>().tell(Boom("inside")).expect("up");
            settle().await;
            assert_eq!(journal.text(), "+a1 +a2");
            registry.crash("top/a", "injected").expect("it runs");
            top.shutdown().await;
            for slot in [slot, ActorSlot::new("forgotten"), ActorSlot::vacant("vacant")] {
                for _ in 0..2 {
                    slot.port::<Boom>().tell(Boom("lost")).expect_err("nothing runs");
                }
            }
        });
        std::panic::catch_unwind(|| panic!("outside")).expect_err("it panics");
    });
    drop(std::panic::take_hook());
    let log = String::from_utf8(log.0.lock().unwrap().clone()).expect("text");
    let line = log.lines().find(|line| line.contains("actor panicked: inside")).expect("the panic is logged");
    for part in ["ERROR", "actor=\"top/a\"", "generation=1", "supervision/support.rs"] {
        assert!(line.contains(part), "{part} is missing in {line}");
    }
    assert!(line.contains("backtrace=") && line.contains("Boom"), "the backtrace names the handler: {line}");
    let injected =
        log.lines().find(|line| line.contains("actor panicked: injected")).expect("the panic is logged");
    assert!(!injected.contains("backtrace="), "{injected}");
    let slots: Vec<_> = log.lines().filter(|line| line.contains("no child has this slot")).collect();
    assert!(matches!(slots[..], [line] if line.contains("slot=\"forgotten\"")), "{slots:?}");
    assert_eq!(*previous.lock().unwrap(), ["outside"]);
}
