//! The container image, as a file for `docker load`.

use std::{
    fs,
    path::PathBuf,
    process::{self, Command},
};

use super::{Packer, VERSION, write_licences};
use crate::{
    Result,
    binary::Binary,
    files::{self, copy},
    output, root, run,
};

/// Builds `deploy/Dockerfile`. `base` replaces its base.
pub(super) fn make(packer: &Packer, binary: &Binary, base: Option<&str>) -> Result<PathBuf> {
    let (stage, architecture) = (packer.stage()?, binary.platform.architecture());
    let context = stage.join("context");
    let program = context.join("target/package").join(binary.relative_path());
    copy(&binary.path, &program, 0o755)?;
    write_licences(binary, &program.with_file_name(""))?;
    for file in ["deploy/Dockerfile", "deploy/container.toml"] {
        copy(&root().join(file), &context.join(file), 0o644)?;
    }

    // A store of its own leaves the user's images alone. Buildah refuses a long path for its state.
    let state = PathBuf::from(format!("/tmp/everspan-buildah-{}", process::id()));
    fs::create_dir(&state).map_err(files::failed(&state))?;
    let store = [
        format!("--root={}", stage.join("store").display()),
        format!("--runroot={}", state.display()),
        "--storage-driver=vfs".to_owned(),
    ];
    let buildah = || {
        let mut command = Command::new("buildah");
        command.args(&store).current_dir(&context);
        command
    };
    let build = || {
        let mut build = buildah();
        // The OCI format has no health check.
        build.args(["bud", "--quiet", "--isolation=chroot", "--format=docker", "--tag=everspan"]);
        if base == Some("host") {
            run(Command::new(root().join("deploy/base-from-host")).arg(architecture).args(&store))?;
            build.args(["--pull-never", "--build-arg=BASE=localhost/everspan-base"]);
        } else {
            build.args(base.map(|base| format!("--build-arg=BASE={base}")));
        }
        build.arg(format!("--platform=linux/{architecture}"));
        run(build.args(["--file=deploy/Dockerfile", "."]))?;
        let archive = format!("docker-archive:image.tar:everspan:{VERSION}");
        run(buildah().args(["push", "--quiet", "localhost/everspan", &archive]))
    };
    let built = build();
    // Without root, only buildah can delete the files of the image's users.
    let removed = output(buildah().args(["rmi", "--all", "--force"]));
    fs::remove_dir_all(&state).map_err(files::failed(&state))?;
    built.and(removed)?;

    // Buildah 1.28 cannot read a compressed one.
    let file = packer.out.join(format!("image-everspan-{VERSION}-{architecture}.tar"));
    copy(&context.join("image.tar"), &file, 0o644)?;
    Ok(file)
}
