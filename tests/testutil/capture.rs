//! An in-memory printer for tests.

use std::sync::{Arc, Mutex};

type Stream = Arc<dyn Fn(&str) -> std::io::Result<()> + Send + Sync>;

/// The output of an in-memory printer, without colors.
#[derive(Default)]
pub struct Captured {
    out: Arc<Mutex<String>>,
    err: Arc<Mutex<String>>,
}

/// Creates a printer with 80 columns that writes to memory. `create` is `Ui::with_streams`: the tests of its crate have
/// their own build of that type.
pub fn capture<T>(create: fn(Stream, Stream, usize) -> T) -> (T, Captured) {
    let captured = Captured::default();
    (create(append_to(&captured.out), append_to(&captured.err), 80), captured)
}

fn append_to(text: &Arc<Mutex<String>>) -> Stream {
    let text = Arc::clone(text);
    Arc::new(move |line| {
        let line = format!("{}\n", anstream::adapter::strip_str(line));
        text.lock().expect("no writer panics").push_str(&line);
        Ok(())
    })
}

impl Captured {
    /// Returns the stdout output so far.
    #[must_use]
    pub fn out(&self) -> String {
        self.out.lock().expect("no writer panics").clone()
    }

    /// Returns the stderr output so far.
    #[must_use]
    pub fn err(&self) -> String {
        self.err.lock().expect("no writer panics").clone()
    }
}
