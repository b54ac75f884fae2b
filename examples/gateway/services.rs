//! The actors that all sessions share: the registry and the analyzers.

use std::collections::BTreeMap;

use tellwire::prelude::*;

use super::messages::{
    Analyzer, AnalyzerActor, Claim, Offline, Reading, Registry, RegistryActor, Replaced, Route,
    Verdict,
};

/// Starts two analyzers, and makes the node a candidate for running the registry.
pub(crate) fn host(node: &Node) -> Result<(), BoxError> {
    let registry = node.singleton_with("registry", |node, run| {
        node.serve(Registry, run.path, Claims::default).spawn()
    });
    registry.start()?;
    for number in 0..2 {
        let path = format!("/user/analyzers/{number}");
        let analyzer = node.serve(Analyzer, path, || Threshold(100.0)).spawn()?;
        node.group("analyzers").join(analyzer.path())?;
    }
    Ok(())
}

/// The latest claim for each device.
#[derive(Default)]
struct Claims(BTreeMap<String, Claim>);

impl RegistryActor for Claims {
    async fn claim(&mut self, claim: Claim, cx: &mut Context) -> Result<(), BoxError> {
        let loser = match self.0.get(&claim.device) {
            Some(known) if known.session == claim.session => None,
            Some(known) if known.since > claim.since => Some(claim),
            _ => {
                cx.watch(&claim.session)?;
                self.0.insert(claim.device.clone(), claim)
            }
        };
        if let Some(Claim { session, .. }) = loser {
            cx.reach(&session)?.tell(&Replaced)?;
        }
        Ok(())
    }

    async fn route(
        &mut self,
        route: Route,
        reply: Reply<Result<String, Offline>>,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        match self.0.get(&route.device) {
            Some(claim) => reply.forward(&cx.reach(&claim.session)?, &route.command)?,
            None => reply.send(&Err(Offline))?,
        }
        Ok(())
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
        self.0.retain(|_, claim| !ended.is(&claim.session));
        Ok(())
    }
}

/// An analyzer that raises an alarm above a limit.
struct Threshold(f64);

impl AnalyzerActor for Threshold {
    async fn analyze(&mut self, reading: Reading, _: &mut Context) -> Result<Verdict, BoxError> {
        if reading.value < 0.0 {
            return Err(format!("the reading {} is negative", reading.value).into());
        }
        Ok(Verdict { is_alarm: reading.value > self.0, reading })
    }
}
