//! An in-memory printer for tests.

use std::sync::{Arc, Mutex};

use super::{Stream, Ui};

/// The output of an in-memory printer, without colors.
#[derive(Default)]
pub struct Captured {
    out: Arc<Mutex<String>>,
    err: Arc<Mutex<String>>,
}

impl Ui {
    /// Creates an in-memory printer, which has 80 columns and no live status.
    #[must_use]
    pub fn memory() -> (Self, Captured) {
        let captured = Captured::default();
        let (out, err) = (append_to(&captured.out), append_to(&captured.err));
        let ui = Self {
            out,
            err,
            bars: None,
            width: 80,
            is_interpreted: true,
            history: Arc::default(),
        };
        (ui, captured)
    }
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
