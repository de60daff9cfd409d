//! Chooses the endpoint for each request: weighted least connections among those that are up.

/// What is known about one endpoint.
#[derive(Debug, Default)]
struct Load {
    weight: u64,
    in_flight: u64,
    started: u64,
    /// The number of its latest failure; `None` while it is up.
    failure: Option<u64>,
}

/// The load and health of a tier's endpoints, by index.
#[derive(Debug)]
pub(super) struct Balancer {
    endpoints: Vec<Load>,
    failures: u64,
}

impl Balancer {
    pub fn new(weights: impl IntoIterator<Item = u16>) -> Self {
        let load = |weight: u16| Load { weight: weight.max(1).into(), ..Load::default() };
        Self { endpoints: weights.into_iter().map(load).collect(), failures: 0 }
    }

    /// Returns the endpoint for a new request. Ties go to the one that has had less than its share, so that sequential
    /// requests are spread too. If all are down, it returns the one that failed longest ago.
    pub fn begin(&mut self) -> usize {
        let order = |a: &Load, b: &Load| {
            let key =
                |load: &Load, other: &Load| (load.failure, load.in_flight * other.weight, load.started * other.weight);
            key(a, b).cmp(&key(b, a))
        };
        let best = self.endpoints.iter().enumerate().min_by(|(_, a), (_, b)| order(a, b)).map_or(0, |(at, _)| at);
        self.endpoints[best].in_flight += 1;
        self.endpoints[best].started += 1;
        best
    }

    pub fn end(&mut self, endpoint: usize) {
        self.endpoints[endpoint].in_flight -= 1;
    }

    /// Marks an endpoint as down, and returns whether it was up.
    pub fn mark_down(&mut self, endpoint: usize) -> bool {
        self.failures += 1;
        self.endpoints[endpoint].failure.replace(self.failures).is_none()
    }

    pub fn mark_up(&mut self, endpoint: usize) {
        self.endpoints[endpoint].failure = None;
        // The requests that it missed are not made up for.
        self.endpoints.iter_mut().for_each(|load| load.started = 0);
    }

    pub fn any_is_up(&self) -> bool {
        self.endpoints.iter().any(|load| load.failure.is_none())
    }
}

#[cfg(test)]
#[path = "balance_tests.rs"]
mod tests;
