import manifest from "../package.json" with { type: "json" };

/** Put in by scripts/build.ts: the version with the time of the sources. */
declare const BUILT_VERSION: string | undefined;

/** Run from its source tailmox has that of package.json, such as 0.2.0-dev: nobody asks git at each start. */
export const VERSION: string = typeof BUILT_VERSION === "string" ? BUILT_VERSION : manifest.version;
