//! Compiles the protobuf schemas with protox, so that no `protoc` binary is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = protox::compile(["sidelock.proto", "log.proto", "state.proto"], ["."])?;
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=sidelock.proto");
    println!("cargo:rerun-if-changed=log.proto");
    println!("cargo:rerun-if-changed=state.proto");
    tonic_prost_build::configure()
        .codec_path("crate::codec::SmallBufferCodec")
        .btree_map(".")
        .bytes(".sidelock.v1.PolicyChanges.policies")
        .boxed(".sidelock.v1.ClaimInfo.app")
        .bytes(".sidelock.v1.AppendRequest.entries")
        .bytes(".sidelock.disk.Entry.normal")
        .bytes(".sidelock.v1.SnapshotChunk.data")
        .bytes(".sidelock.v1.CoreFrame.trust_bundle")
        .bytes(".sidelock.v1.TunnelRequest.data")
        .bytes(".sidelock.v1.TunnelReply.data")
        .compile_fds(files)?;
    Ok(())
}
