import manifest from "../package.json" with { type: "json" };

/** scripts/build.ts defines this as the version, followed by the time of the sources. */
declare const BUILT_VERSION: string | undefined;

/** From source, the version is that of package.json, such as 0.2.0-dev, because asking git would slow down each start. */
export const VERSION: string = typeof BUILT_VERSION === "string" ? BUILT_VERSION : manifest.version;

/** The oldest version that may run on another node of the same cluster. It is that of the commit 8f9cf9ed. */
export const OLDEST_PEER = "0.2.0-dev.20270105061558";
