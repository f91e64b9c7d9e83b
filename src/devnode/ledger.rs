//! A node's storage in `DIR/data/`:
//!
//! - `blocks.jsonl`: the committed blocks. Line N is the block at height N with its certificate ([`StoredBlock`]). The
//!   state is rebuilt from it at startup.
//! - `wal.jsonl`: the consensus inputs ([`WalRecord`]). Each is written before any resulting message is sent, so a
//!   killed node resumes its height and never votes twice. The file is truncated between heights once it exceeds a
//!   megabyte.
//!
//! Both files survive a process crash. They survive a power loss only with the setting `fsync`. An incomplete
//! last line is dropped.

use std::collections::{HashMap, HashSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use arc_malachitebft_core_consensus::Input;
use fs_err::{File, OpenOptions};

use super::app::{App, TxError};
use super::codec::{StoredBlock, WalRecord};
use super::context::Ctx;
use super::encoding::{Hex, to_json};
use super::types::{Block, Hash, Height, ValidatorSet, sha256};

/// The prefix of an empty block's line. Such lines need no parsing at startup.
const EMPTY_BLOCK: &[u8] = br#"{"block":{"txs":[],"#;

/// The committed blocks and the resulting application state.
pub(crate) struct Ledger {
    file: File,
    /// Whether a write has failed, so that the file may end with a part of a line.
    has_torn_line: bool,
    /// The byte offset of each line in the block file, and finally the file's length.
    offsets: Vec<u64>,
    app: App,
    last: Option<Block>,
    txs: HashMap<Hash, (Height, u32)>,
    failed: HashMap<(Height, u32), TxError>,
}

impl Ledger {
    /// Opens or creates the block file and rebuilds the state.
    ///
    /// # Errors
    /// If the file cannot be read or written, or does not hold consecutive blocks.
    pub(crate) fn open(data: &Path, genesis: Hash, validators: ValidatorSet) -> io::Result<Self> {
        let path = data.join("blocks.jsonl");
        let file = open_append(&path)?;
        let mut ledger = Self {
            file,
            has_torn_line: false,
            offsets: vec![0],
            app: App::new(genesis, validators),
            last: None,
            txs: HashMap::new(),
            failed: HashMap::new(),
        };
        let mut reader = BufReader::with_capacity(64 * 1024, File::open(&path)?);
        let mut line = Vec::new();
        let mut last_line = Vec::new();
        loop {
            line.clear();
            reader.read_until(b'\n', &mut line)?;
            if !line.ends_with(b"\n") {
                break;
            }
            if !line.starts_with(EMPTY_BLOCK) {
                ledger.apply_block(parse_block(&line, ledger.offsets.len())?);
            }
            let end = ledger.end() + line.len() as u64;
            ledger.offsets.push(end);
            std::mem::swap(&mut line, &mut last_line);
        }
        // Anything after the last complete line is an interrupted write.
        ledger.file.set_len(ledger.end())?;
        if !last_line.is_empty() {
            ledger.last = Some(parse_block(&last_line, ledger.offsets.len() - 1)?);
        }
        Ok(ledger)
    }

    /// Returns the height of the last committed block, or 0 if there is none.
    pub(crate) fn height(&self) -> Height {
        Height(self.offsets.len() as u64 - 1)
    }

    pub(crate) fn next_height(&self) -> Height {
        Height(self.offsets.len() as u64)
    }

    pub(crate) fn last(&self) -> Option<&Block> {
        self.last.as_ref()
    }

    /// Returns the hash of the last committed block, or zero if there is none.
    pub(crate) fn last_hash(&self) -> Hash {
        self.last.as_ref().map_or(Hex::ZERO, Block::hash)
    }

    /// Returns the application state after the last committed block.
    pub(crate) fn app(&self) -> &App {
        &self.app
    }

    /// Returns the height of a committed transaction and its index in the block.
    pub(crate) fn find_tx(&self, hash: &Hash) -> Option<(Height, u32)> {
        self.txs.get(hash).copied()
    }

    /// Returns the error of a committed transaction that failed.
    pub(crate) fn failure(&self, height: Height, index: u32) -> Option<&TxError> {
        self.failed.get(&(height, index))
    }

    /// Waits until the committed blocks are on disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Writes the next block and applies it.
    ///
    /// # Errors
    /// When the file cannot be written; the state is then as before.
    pub(crate) fn commit(&mut self, stored: &StoredBlock) -> io::Result<()> {
        let mut line = to_json(stored);
        line.push(b'\n');
        append_line(&mut self.file, &mut self.has_torn_line, &line)?;
        self.offsets.push(self.end() + line.len() as u64);
        self.apply_block(stored.block.clone());
        Ok(())
    }

    /// Returns the serialized blocks from `from` to `to`, limited to `bytes` in total. The first block is returned
    /// regardless of its size.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(crate) fn lines(&self, from: Height, to: Height, bytes: u64) -> io::Result<Vec<Vec<u8>>> {
        let mut lines = Vec::new();
        let mut size = 0;
        for height in from.0.max(1)..=to.0.min(self.height().0) {
            let line = self.line(Height(height))?;
            size += line.len() as u64;
            if size > bytes && !lines.is_empty() {
                break;
            }
            lines.push(line);
        }
        Ok(lines)
    }

    /// Returns the block at a height with its certificate, or `None` if there is none.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(crate) fn block(&self, height: Height) -> io::Result<Option<StoredBlock>> {
        if height.0 == 0 || height > self.height() {
            return Ok(None);
        }
        Ok(Some(serde_json::from_slice(&self.line(height)?)?))
    }

    fn line(&self, height: Height) -> io::Result<Vec<u8>> {
        let index = usize::try_from(height.0).map_err(io::Error::other)?;
        let (from, to) = (self.offsets[index - 1], self.offsets[index]);
        let mut line = vec![0; usize::try_from(to - from - 1).map_err(io::Error::other)?];
        self.file.file().read_exact_at(&mut line, from)?;
        Ok(line)
    }

    fn end(&self) -> u64 {
        self.offsets.last().copied().unwrap_or(0)
    }

    fn apply_block(&mut self, block: Block) {
        let height = block.header().height;
        let outcomes = self.app.apply(&block);
        for ((index, tx), outcome) in (0_u32..).zip(block.txs()).zip(outcomes) {
            self.txs.insert(sha256(&tx.0), (height, index));
            if let Err(error) = outcome {
                self.failed.insert((height, index), error);
            }
        }
        self.last = Some(block);
    }
}

fn parse_block(line: &[u8], height: usize) -> io::Result<Block> {
    let stored: StoredBlock = serde_json::from_slice(line)
        .map_err(|error| io::Error::other(format!("blocks.jsonl line {height}: {error}")))?;
    let found = stored.block.header().height;
    if found.0 != height as u64 {
        let message = format!("blocks.jsonl line {height} holds the block of height {found}");
        return Err(io::Error::other(message));
    }
    Ok(stored.block)
}

/// Appends `line`, unless an earlier call has failed: a restart discards an incomplete line only at the end of a file.
fn append_line(file: &mut impl Write, has_torn_line: &mut bool, line: &[u8]) -> io::Result<()> {
    if *has_torn_line {
        return Err(io::Error::other("an earlier write has failed"));
    }
    file.write_all(line).inspect_err(|_| *has_torn_line = true)
}

fn open_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).read(true).append(true).open(path)
}

/// The size in bytes above which the write-ahead log is emptied when a height is committed.
const MAX_WAL_BYTES: u64 = 1024 * 1024;

/// The write-ahead log: the consensus inputs on disk, from which a restarted node resumes its unfinished height.
pub(crate) struct Wal {
    file: File,
    /// Whether a write has failed, so that the file may end with a part of a line.
    has_torn_line: bool,
    /// The lines found in the log at startup. Replaying them must not append them a second time.
    replaying: HashSet<Vec<u8>>,
}

impl Wal {
    /// Opens or creates the log, and returns the inputs of `height` in order for replay.
    ///
    /// # Errors
    /// If the file cannot be read or written, or a line of this height cannot be parsed.
    pub(crate) fn open(data: &Path, height: Height) -> io::Result<(Self, Vec<Input<Ctx>>)> {
        let path = data.join("wal.jsonl");
        let mut file = open_append(&path)?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        let complete = text.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
        file.set_len(complete as u64)?;
        let prefix = format!("{{\"height\":{height},");
        let mut inputs = Vec::new();
        let mut replaying = HashSet::new();
        for line in text[..complete].split_inclusive(|b| *b == b'\n') {
            if line.starts_with(prefix.as_bytes()) {
                let record: WalRecord =
                    serde_json::from_slice(line).map_err(|error| io::Error::other(format!("wal.jsonl: {error}")))?;
                inputs.push(record.into_input());
                replaying.insert(line.to_vec());
            }
        }
        let wal = Self {
            file,
            has_torn_line: false,
            replaying,
        };
        Ok((wal, inputs))
    }

    /// Appends an input, unless inputs of its kind are not logged or it is being replayed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn append(&mut self, height: Height, input: Input<Ctx>) -> io::Result<()> {
        let Some(record) = WalRecord::from_input(height, input) else {
            return Ok(());
        };
        let mut line = to_json(&record);
        line.push(b'\n');
        if !self.replaying.contains(&line) {
            append_line(&mut self.file, &mut self.has_torn_line, &line)?;
        }
        Ok(())
    }

    /// Waits until the appended inputs are on disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Records that the startup replay is over, so that [`Self::append`] writes every input again.
    pub(crate) fn finish_replay(&mut self) {
        self.replaying = HashSet::new();
    }

    /// Empties the log if it exceeds [`MAX_WAL_BYTES`]. Call it only after a commit, when no logged input is needed.
    ///
    /// # Errors
    /// If the file cannot be truncated.
    pub(crate) fn finish_height(&mut self) -> io::Result<()> {
        if self.file.metadata()?.len() > MAX_WAL_BYTES {
            self.file.set_len(0)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use arc_malachitebft_core_types::{Round, Timeout};
    use arc_malachitebft_signing_ed25519::PrivateKey;

    use super::*;
    use crate::encoding::Base64;
    use crate::types::{Header, Validator};

    fn validators() -> ValidatorSet {
        let key = PrivateKey::from([1; 32]).public_key();
        ValidatorSet::new(vec![Validator::new("a", key, 10)])
    }

    fn next(ledger: &Ledger, txs: &[&str]) -> StoredBlock {
        let txs: Vec<_> = txs.iter().map(|tx| Base64(tx.as_bytes().to_vec())).collect();
        let height = Height(ledger.height().0 + 1);
        let header = Header {
            chain_id: "c".into(),
            height,
            time_ms: height.0,
            parent: ledger.last_hash(),
            app_hash: ledger.app().hash(),
            data_hash: Block::data_hash(&txs),
            validators_hash: ledger.app().validators(height).hash(),
            proposer: Hex::ZERO,
        };
        StoredBlock {
            block: Block::new(header, txs),
            round: Round::new(0),
            signers: Vec::new(),
        }
    }

    fn open(dir: &Path) -> Ledger {
        Ledger::open(dir, Hex([7; 32]), validators()).unwrap()
    }

    #[test]
    fn ledger_survives_restart_and_drops_a_torn_line() {
        let dir = tempfile::tempdir().unwrap();
        let mut ledger = open(dir.path());
        assert_eq!(ledger.height(), Height(0));
        for txs in [&[] as &[&str], &["a=1", "bad"], &[], &["b=1"], &[]] {
            let stored = next(&ledger, txs);
            ledger.commit(&stored).unwrap();
        }
        let (hash, app_hash) = (ledger.last_hash(), ledger.app().hash());
        let mut file = open_append(&dir.path().join("blocks.jsonl")).unwrap();
        file.write_all(br#"{"block":{"txs":[],"header":{"cha"#).unwrap();

        let mut again = open(dir.path());
        assert_eq!(again.height(), Height(5));

        assert_eq!(again.last_hash(), hash);
        assert_eq!(again.app().hash(), app_hash);
        assert_eq!(again.find_tx(&sha256(b"b=1")), Some((Height(4), 0)));
        assert_eq!(again.failure(Height(2), 1), Some(&TxError::Malformed));
        let third = again.block(Height(3)).unwrap().unwrap();
        assert_eq!(third.block.header().height, Height(3));
        assert_eq!(again.block(Height(6)).unwrap(), None);
        assert_eq!(again.lines(Height(2), Height(9), u64::MAX).unwrap().len(), 4);
        assert_eq!(again.lines(Height(2), Height(9), 1).unwrap().len(), 1);

        let stored = next(&again, &[]);
        again.commit(&stored).unwrap();
        assert_eq!(open(dir.path()).height(), Height(6));
    }

    #[test]
    fn blocks_out_of_order_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut ledger = open(dir.path());
        let stored = next(&ledger, &[]);
        ledger.commit(&stored).unwrap();
        ledger.commit(&stored).unwrap();
        let error = Ledger::open(dir.path(), Hex([7; 32]), validators()).err().unwrap();
        assert!(
            error.to_string().contains("line 2 holds the block of height 1"),
            "{error}"
        );
    }

    #[test]
    fn nothing_is_appended_to_a_torn_line() {
        let (mut too_small, mut repaired, mut has_torn_line) = ([0; 2], Vec::new(), false);
        append_line(&mut &mut too_small[..], &mut has_torn_line, b"long\n").unwrap_err();
        append_line(&mut repaired, &mut has_torn_line, b"next\n").unwrap_err();
        assert!(repaired.is_empty());
    }

    #[test]
    fn wal_replays_one_height_without_duplicates() {
        let dir = tempfile::tempdir().unwrap();
        let timeout = |round| Input::TimeoutElapsed(Timeout::propose(Round::new(round)));
        let (mut wal, inputs) = Wal::open(dir.path(), Height(1)).unwrap();
        assert!(inputs.is_empty());
        wal.append(Height(1), timeout(0)).unwrap();
        wal.append(Height(2), timeout(0)).unwrap();
        wal.append(Height(2), timeout(1)).unwrap();
        let path = dir.path().join("wal.jsonl");
        open_append(&path).unwrap().write_all(b"{\"height\":2,\"ent").unwrap();

        let (mut wal, inputs) = Wal::open(dir.path(), Height(2)).unwrap();
        assert_eq!(inputs, [timeout(0), timeout(1)]);
        wal.append(Height(2), timeout(1)).unwrap();
        wal.append(Height(2), timeout(2)).unwrap();
        wal.finish_replay();
        let (_, inputs) = Wal::open(dir.path(), Height(2)).unwrap();
        assert_eq!(inputs, [timeout(0), timeout(1), timeout(2)]);
        wal.finish_height().unwrap();
        assert!(
            fs_err::metadata(&path).unwrap().len() > 0,
            "a small log is not truncated"
        );
    }
}
