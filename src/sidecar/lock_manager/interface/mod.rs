//! The public methods of the lock manager: for apps, for the streams to the nodes, and for the process around it.

mod claim_access;
mod claim_requests;
mod cluster_requests;
mod frames;
mod records;
mod status;
mod stop;
