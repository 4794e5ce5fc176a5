"use strict";

/** The path of the server's binary for this machine. */
exports.binaryPath = function () {
  const name = `everspan-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/everspan`);
  } catch {
    throw new Error(
      `The optional dependency ${name} is not installed. Everspan runs on macOS and on Linux with glibc, ` +
        "on x86-64 and ARM64. On Windows, use WSL or the container image.",
    );
  }
};
