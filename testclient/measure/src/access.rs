//! Explains the refusals of a node's access control. The test client sends plain requests, as the course's graders do, so
//! the remedy is always a setting of the node.

use violet_client::Refusal;

/// Whether a refusal affects only WIPEOUT, SHUTDOWN and Leave.
pub fn is_admin_only(refusal: Refusal) -> bool {
    matches!(refusal, Refusal::ClusterKeyRequired | Refusal::WrongClusterKey | Refusal::CommandDisabled)
}

/// The cause of a refusal and its remedy.
pub fn advice(refusal: Refusal) -> String {
    let remedy = match refusal {
        Refusal::CommandDisabled => "start the nodes with admin-commands=open and the default consistency",
        _ if is_admin_only(refusal) => "start the nodes with admin-commands=open",
        Refusal::ClientKeyRequired | Refusal::WrongClientKey => {
            "the test client cannot authenticate, so start the nodes without client-key-file and restrict them with \
             allow-clients"
        }
        _ => "add this host's address to allow-clients on the nodes",
    };
    format!("{refusal}; {remedy}")
}
