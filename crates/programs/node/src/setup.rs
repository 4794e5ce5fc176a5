//! Reports this node's settings and certificates to the others, for the warnings of the health report.

use std::time::Duration;

use everspan_admin::SharedSetting;
use everspan_config::Config;
use everspan_listen::{AuthorityExpiry, CertificateReport, Tls};
use everspan_peers::{NodeSetup, Peers};
use everspan_types::checksum;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

fn sorted_lines(values: &[impl ToString]) -> String {
    let mut texts: Vec<_> = values.iter().map(ToString::to_string).collect();
    texts.sort_unstable();
    texts.join("\n")
}

/// The part of a setting that nodes must share. It has no secret, and no path of a local file.
fn value(setting: SharedSetting, config: &Config, peers: &Peers) -> String {
    let Config { auth, backup, tls, .. } = config;
    let is_set = |is_set: bool| if is_set { "set".to_owned() } else { String::new() };
    match setting {
        SharedSetting::AdminKey => is_set(auth.admin_key_file.path().is_some()),
        SharedSetting::TokenKeys => auth.jwt_keys.len().to_string(),
        SharedSetting::TokenAudiences => sorted_lines(&auth.jwt_audiences),
        SharedSetting::TokenIssuers => sorted_lines(&auth.jwt_issuers),
        SharedSetting::TokenClaim => auth.jwt_permissions_claim.clone(),
        SharedSetting::CertificateGrants => sorted_lines(&auth.certificates),
        SharedSetting::ClientAuthority => {
            is_set(tls.client_authority.path().is_some() && tls.client_certificate_required)
        }
        SharedSetting::PeerAuthorities => {
            peers.tls().map(|tls| tls.authorities_checksum().to_string()).unwrap_or_default()
        }
        SharedSetting::BackupStorage => {
            config.store_url().unwrap_or_default().trim_end_matches('/').to_owned()
        }
        SharedSetting::BackupKey => is_set(backup.key_file.path().is_some()),
        SharedSetting::BackupRetention => backup.keep.get().as_secs().to_string(),
        SharedSetting::BackupLease => backup.lease_ms.as_millis().to_string(),
    }
}

/// Keeps the report up to date. The future never completes.
pub(crate) fn report(
    config: &Config,
    peers: Peers,
    client_tls: Option<Tls>,
) -> impl Future<Output = ()> + use<> {
    let config = config.clone();
    let bucket_authorities =
        config.backup.authority_file.path().and_then(AuthorityExpiry::read).unwrap_or_default();
    async move {
        loop {
            let mut certificates = CertificateReport::default();
            client_tls.iter().chain(peers.tls()).for_each(|tls| tls.add_to(&mut certificates));
            certificates.add_authorities(&bucket_authorities);
            let values = SharedSetting::ALL.map(|(setting, _)| value(setting, &config, &peers));
            peers.set_setup(NodeSetup {
                settings: values.iter().map(checksum).collect(),
                certificate_warnings: certificates.warnings,
                certificate_failures: certificates.failures,
            });
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }
}
