/** Whether a client's version, such as "1.84.0-t1a2b3c", lacks Services (docs/dev/facts/tailscale.md#services). */
export function isTooOldForServices(version: string): boolean {
  // Semver takes the commit for a prerelease, which no range includes. An unknown version counts as new enough.
  return Bun.semver.satisfies(version.replace(/-.*/, ""), "<1.86.0");
}
