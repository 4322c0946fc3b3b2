//! Groups the messages of a batch into plugin calls, and maps the results back to the messages.

use std::sync::Arc;

use super::{Outcome, Routed, TURN_MESSAGES};
use crate::base::fast_hash::FastHashMap;
use crate::base::message::Message;
use crate::line::canary::Judged;
use crate::plugin::{BatchResults, PluginFault, PluginInstance, Verdict, World};

/// The plugin calls for one step of a batch, grouped by instance.
pub(super) struct Batches<'a> {
    /// Each instance with its input messages.
    pub(super) calls: Vec<(PluginInstance, Vec<Arc<Message>>)>,
    pub(super) questions: Questions<'a>,
}

/// For each call, the routed messages that its results belong to.
pub(super) struct Questions<'a>(Vec<Question<'a>>);

struct Question<'a> {
    about: Vec<About<'a>>,
    /// The call goes to a canary. The current version gets the same messages.
    to_canary: bool,
}

struct About<'a> {
    /// Index into the routed messages.
    routed: usize,
    /// The subscription's own handle to the instance, which counts its messages.
    instance: &'a PluginInstance,
    /// Index into the results of the call.
    answer: usize,
}

impl<'a> Batches<'a> {
    /// Creates the calls for the plugin at each message's current step, and for any canary at that step.
    pub(super) fn new(routed: &'a [Routed], world: World, step: impl Fn(&Routed) -> usize) -> Self {
        let mut batches = Self { calls: Vec::new(), questions: Questions(Vec::new()) };
        batches.add(routed, false, |routed| routed.route.instances(world).get(step(routed)));
        batches.add(routed, true, |routed| {
            routed.route.canary_for(world, step(routed), &routed.message.source).map(|canary| &canary.instance)
        });
        batches
    }

    fn add(
        &mut self,
        routed: &'a [Routed],
        to_canary: bool,
        instance: impl Fn(&'a Routed) -> Option<&'a PluginInstance>,
    ) {
        let mut open: FastHashMap<&PluginInstance, usize> = FastHashMap::default();
        let Self { calls, questions: Questions(questions) } = self;
        for (at, routed) in routed.iter().enumerate() {
            let (Outcome::Passed, Some(instance)) = (routed.outcome, instance(routed)) else { continue };
            // An instance gets each message once, however many subscriptions or types match it.
            let is_last =
                |messages: &[Arc<Message>]| messages.last().is_some_and(|last| Arc::ptr_eq(last, &routed.message));
            let call = match open.get(instance) {
                Some(&call) if calls[call].1.len() < TURN_MESSAGES || is_last(&calls[call].1) => call,
                _ => {
                    calls.push((instance.clone(), Vec::new()));
                    questions.push(Question { about: Vec::new(), to_canary });
                    open.insert(instance, calls.len() - 1);
                    calls.len() - 1
                }
            };
            let messages = &mut calls[call].1;
            if !is_last(messages) {
                messages.push(routed.message.clone());
            }
            questions[call].about.push(About { routed: at, instance, answer: messages.len() - 1 });
        }
    }
}

impl Questions<'_> {
    /// Returns the result for each routed message, choosing between the current version and a canary.
    pub(super) fn decide<T: Clone + Into<Verdict>>(
        self,
        routed: &[Routed],
        answered: Vec<BatchResults<T>>,
    ) -> Vec<(usize, Result<T, PluginFault>)> {
        let (mut in_force, mut of_canaries) = (Vec::new(), FastHashMap::default());
        for (Question { about, to_canary }, BatchResults { results: answers, cpu_time: processor_time }) in
            self.0.into_iter().zip(answered)
        {
            // Divide a call's CPU time evenly among its messages.
            let time = processor_time / u32::try_from(about.len().max(1)).unwrap_or(u32::MAX);
            let mut counted = 0;
            for About { routed: at, instance, answer } in about {
                // The sandbox has already counted each result once.
                if answer < counted {
                    instance.record_shared_result(&answers[answer]);
                }
                counted = answer + 1;
                instance.record_result(&answers[answer], time);
                let judged: Judged<T> = (answers[answer].clone(), time);
                if to_canary {
                    of_canaries.insert(at, judged);
                } else {
                    in_force.push((at, judged));
                }
            }
        }
        let decide = |(at, judged): (usize, Judged<T>)| match (of_canaries.remove(&at), &routed[at].route.canary) {
            (Some(of_canary), Some(canary)) => (at, canary.decide(judged, of_canary)),
            _ => (at, judged.0),
        };
        in_force.into_iter().map(decide).collect()
    }
}
