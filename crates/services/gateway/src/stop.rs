//! The signal that ends a port.

use tokio::sync::watch;

/// Signals the stop of a port to everything that would keep it open. Clones get the same signal.
#[derive(Clone, Debug)]
pub(crate) struct StopSignal(watch::Receiver<bool>);

impl StopSignal {
    /// Creates a signal. The port stops once the sender has `true`, or is dropped.
    pub(crate) fn new() -> (watch::Sender<bool>, Self) {
        let (stop, stopped) = watch::channel(false);
        (stop, Self(stopped))
    }

    /// Waits until the port stops.
    pub(crate) async fn wait_for_stop(mut self) {
        // An error means that the sender was dropped.
        let _ = self.0.wait_for(|stopped| *stopped).await;
    }
}
