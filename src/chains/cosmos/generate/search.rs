//! Searches for messages that succeed, guided by the errors of simulations.
//!
//! A message whose error is new or rare has probably passed more of its handler's checks, so the search continues from
//! it. Types that keep giving the same errors get less and less time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use prost_reflect::MessageDescriptor;
use serde_json::Value;
use trialnet_model::Plan;
use trialnet_model::random::SeededRng;
use trialnet_rpc::{CometClient, RpcError};

use super::actors::{Actor, list_foreign_addresses, map_strings};
use super::builder::{Builder, Sources};
use super::facts::{Fact, Facts};
use crate::cosmos::accounts::denom;
use crate::cosmos::expected_sequence;
use crate::cosmos::schema::{self, Schema, module_of};

/// How often a message is changed after an error.
const MAX_REPAIRS: usize = 8;
/// How many different errors of a type are told apart.
const MAX_ERRORS: usize = 40;
/// How many successful messages are kept for messages that contain others.
const MAX_VALID: usize = 50;
/// After this many simulations without a new error, a type that has never succeeded is drawn half as often.
const PATIENCE: u64 = 40;
/// For how many blocks the search favors the same two modules, so that their messages meet (Groce et al., "Swarm
/// Testing", ISSTA 2012).
const FOCUS_BLOCKS: u64 = 20;

/// The state of the search for one message type.
#[derive(Debug, Default)]
struct Progress {
    /// By error without its numbers: how often it has occurred, and the last message that had it.
    errors: BTreeMap<String, (u64, Value)>,
    simulations_since_news: u64,
    has_succeeded: bool,
}

/// A message with the result of its simulation.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    /// The message as the JSON form of an `Any`.
    pub(super) message: Value,
    /// The index of the actor that signs.
    pub(super) from: usize,
    /// The gas used, or the error.
    pub(super) result: Result<u64, String>,
    /// The fact from which the message was built.
    pub(super) fact: Fact,
}

pub(super) struct Search {
    pub(super) schema: Arc<Schema>,
    pub(super) rng: SeededRng,
    pub(super) actors: Vec<Actor>,
    pub(super) facts: Facts,
    pub(super) height: u64,
    denom: String,
    /// The addresses of the scenario's other accounts. Its steps may test their balances, so no message names them.
    foreign_addresses: BTreeSet<String>,
    /// By the full name of the type.
    progress: BTreeMap<String, Progress>,
    valid_messages: Vec<Value>,
    /// The facts of successful transactions, each with its module, that no further message has used yet.
    follow_ups: VecDeque<(String, Fact)>,
    /// The favored modules, and the height until which they are.
    focus: (Vec<String>, u64),
    /// The new errors since the last call of [`Self::take_new_errors`], each with the name of its type.
    new_errors: Vec<(String, String)>,
}

impl Search {
    pub(super) fn new(schema: Arc<Schema>, rng: SeededRng, actors: Vec<Actor>, plan: &Plan) -> Self {
        Self {
            foreign_addresses: list_foreign_addresses(plan, &actors),
            schema,
            rng,
            actors,
            facts: Facts::default(),
            height: 0,
            denom: denom(plan).to_owned(),
            progress: BTreeMap::new(),
            valid_messages: Vec::new(),
            follow_ups: VecDeque::new(),
            focus: (Vec::new(), 0),
            new_errors: Vec::new(),
        }
    }

    /// Returns a builder whose values come from `fact`.
    pub(super) fn builder<'a>(&'a mut self, fact: &'a Fact) -> Builder<'a> {
        let sources = Sources {
            schema: &self.schema,
            facts: &self.facts,
            actors: &self.actors,
            valid_messages: &self.valid_messages,
            denom: &self.denom,
            height: self.height,
        };
        Builder::new(sources, &mut self.rng, fact)
    }

    /// Builds a message of some type, and changes it until its simulation succeeds or [`MAX_REPAIRS`] is reached.
    /// Returns `None` if the chain has no message type.
    pub(super) async fn try_message(&mut self, node: &CometClient) -> Result<Option<Attempt>, RpcError> {
        let Some((kind, fact)) = self.draw_type() else {
            return Ok(None);
        };
        let first = match self.draw_promising(kind.full_name()) {
            Some(mut message) => {
                self.builder(&fact).repair(&mut message, "");
                message
            }
            None => self.builder(&fact).build_any(&kind),
        };
        let mut best = self.simulate(node, first, &fact).await?;
        for _ in 0..MAX_REPAIRS {
            let Err(error) = &best.result else { break };
            let mut message = best.message.clone();
            self.builder(&fact).repair(&mut message, error);
            let next = self.simulate(node, message, &fact).await?;
            if self.count_occurrences(&kind, &next) <= self.count_occurrences(&kind, &best) {
                best = next;
            }
        }
        Ok(Some(best))
    }

    /// Gives one or two fields of a message a boundary value, and simulates the result.
    pub(super) async fn try_boundary(&mut self, node: &CometClient, valid: &Attempt) -> Result<Attempt, RpcError> {
        let mut message = valid.message.clone();
        for _ in 0..self.rng.between(1, 2) {
            self.builder(&valid.fact).push_to_boundary(&mut message);
        }
        self.simulate(node, message, &valid.fact).await
    }

    /// Sends a query with generated arguments, and keeps the values in its response.
    pub(super) async fn query(&mut self, node: &CometClient, index: usize) -> Result<(), RpcError> {
        let method = self.schema.queries[index].clone();
        let module = module_of(&method.input());
        let fact = self.facts.draw(&mut self.rng, &module);
        let request = self.builder(&fact).build(&method.input());
        let Ok(encoded) = schema::encode(method.input(), &request) else {
            return Ok(());
        };
        match node.query(&schema::path_of(&method), &encoded, None).await {
            Ok(response) => {
                let response = schema::decode(method.output(), &response);
                self.facts.add_response(&mut self.rng, &module, &request, &response);
                Ok(())
            }
            // The response may also be too large.
            Err(error) if error.to_failure().0 == trialnet_model::record::RpcFailure::InvalidResponse => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Keeps the values of a `message` that has succeeded in a block, which are in `fact`.
    pub(super) fn on_success(&mut self, message: &Value, fact: Fact) {
        let Some(module) = self.schema.type_of(message).as_ref().map(module_of) else {
            return;
        };
        self.facts.add(&module, fact.clone());
        self.follow_ups.push_front((module, fact));
        self.follow_ups.truncate(MAX_REPAIRS);
        self.valid_messages.insert(0, message.clone());
        self.valid_messages.truncate(MAX_VALID);
    }

    pub(super) fn take_new_errors(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.new_errors)
    }

    /// Draws a message type, and the fact from which to build it.
    fn draw_type(&mut self) -> Option<(MessageDescriptor, Fact)> {
        let schema = Arc::clone(&self.schema);
        if self.height >= self.focus.1 {
            let mut modules = Vec::new();
            for _ in 0..2 {
                if let Some(kind) = self.rng.choose(&schema.messages) {
                    modules.push(module_of(kind));
                }
            }
            self.focus = (modules, self.height + FOCUS_BLOCKS);
        }
        let follow_up = if self.rng.one_in(3) {
            self.follow_ups.pop_front()
        } else {
            None
        };
        let follow_up_module = follow_up.as_ref().map(|(module, _)| module.as_str());
        let mut weights = Vec::new();
        for (index, kind) in schema.messages.iter().enumerate() {
            weights.push((index, self.weight_of(kind, follow_up_module)));
        }
        let kind = schema.messages[self.rng.weighted(&weights)?].clone();
        let fact = match follow_up {
            Some((_, fact)) => fact,
            None => self.facts.draw(&mut self.rng, &module_of(&kind)),
        };
        Some((kind, fact))
    }

    /// Returns the weight with which a message type is drawn. A follow-up allows only the types of its module.
    fn weight_of(&self, kind: &MessageDescriptor, follow_up_module: Option<&str>) -> u64 {
        let weight = match self.progress.get(kind.full_name()) {
            Some(progress) if progress.has_succeeded => 8,
            Some(progress) => 32 >> (progress.simulations_since_news / PATIENCE).min(4),
            None => 64,
        };
        match follow_up_module {
            Some(module) if module != module_of(kind) => 0,
            None if self.focus.0.contains(&module_of(kind)) => weight * 3,
            _ => weight,
        }
    }

    /// For a type that has never succeeded, may draw an earlier message with a rare error.
    fn draw_promising(&mut self, kind: &str) -> Option<Value> {
        let progress = self.progress.get(kind)?;
        if progress.has_succeeded || !self.rng.one_in(2) {
            return None;
        }
        let weights: Vec<_> = progress
            .errors
            .values()
            .map(|(count, message)| (message, 1 + 100 / count))
            .collect();
        self.rng.weighted(&weights).cloned()
    }

    /// Returns how often the error of `attempt` has occurred; 0 for a success.
    fn count_occurrences(&self, kind: &MessageDescriptor, attempt: &Attempt) -> u64 {
        let Err(error) = &attempt.result else { return 0 };
        let errors = self.progress.get(kind.full_name()).map(|progress| &progress.errors);
        errors
            .and_then(|errors| errors.get(&mask(error)))
            .map_or(u64::MAX, |(count, _)| *count)
    }

    async fn simulate(&mut self, node: &CometClient, message: Value, fact: &Fact) -> Result<Attempt, RpcError> {
        let substitute = self.rng.choose(&self.actors).map(|actor| &actor.address);
        let mut message = map_strings(&message, &|text| {
            if self.foreign_addresses.contains(text) {
                substitute.cloned()
            } else {
                None
            }
        });
        let from = self.builder(fact).assign_signer(&mut message, None);
        let result = match self.schema.encode_any(&message) {
            Ok(encoded) => {
                let actor = &mut self.actors[from];
                let mut result = node.simulate(&actor.build_unsigned(vec![encoded.clone()])).await;
                if let Some(sequence) = result.as_ref().err().and_then(expected_sequence) {
                    actor.sequence = sequence;
                    result = node.simulate(&actor.build_unsigned(vec![encoded])).await;
                }
                match result {
                    Ok(gas) => Ok(gas),
                    Err(RpcError::Refused { message, .. }) => Err(shorten_error(&message)),
                    Err(error) => return Err(error),
                }
            }
            Err(error) => Err(format!("trialnet cannot encode it: {error}")),
        };
        self.note_result(&message, &result);
        let fact = fact.clone();
        Ok(Attempt {
            message,
            from,
            result,
            fact,
        })
    }

    fn note_result(&mut self, message: &Value, result: &Result<u64, String>) {
        let kind = name_of(message);
        let progress = self.progress.entry(kind.clone()).or_default();
        progress.simulations_since_news += 1;
        let Err(error) = result else {
            progress.has_succeeded = true;
            return;
        };
        let has_room = progress.errors.len() < MAX_ERRORS;
        match progress.errors.get_mut(&mask(error)) {
            Some((count, last)) => {
                *count += 1;
                *last = message.clone();
            }
            None if has_room => {
                progress.errors.insert(mask(error), (1, message.clone()));
                progress.simulations_since_news = 0;
                self.new_errors.push((kind, error.clone()));
            }
            None => {}
        }
    }
}

/// Returns the full name of the type of an `Any`.
pub(super) fn name_of(any: &Value) -> String {
    any["@type"]
        .as_str()
        .unwrap_or_default()
        .trim_start_matches('/')
        .to_owned()
}

/// Removes what the SDK adds to every error of a transaction.
pub(super) fn shorten_error(mut error: &str) -> String {
    if let Some((_, from_index)) = error.split_once("message index: ")
        && let Some((_, rest)) = from_index.split_once(": ")
    {
        error = rest;
    }
    error = error.trim_start_matches("failed to simulate tx: ");
    for end in [" [", " With gas wanted", " with gas used", "\n"] {
        if let Some((before, _)) = error.split_once(end) {
            error = before;
        }
    }
    error.to_owned()
}

/// Returns the plain words of an error, without the values that it quotes.
fn mask(error: &str) -> String {
    let words = error.split([' ', ':', ',', ';']);
    let plain = words.filter(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase()));
    plain.take(12).collect::<Vec<_>>().join(" ")
}
