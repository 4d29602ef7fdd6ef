/* This feature fails guests over and back, and tests that. Unrelated features may use only what is listed here. */

export { MISSING_DATA } from "./plan/place.ts";
export { requestFirstTest } from "./scheduled-tests/first-test.ts";
export { testFailoverPart } from "./scheduled-tests/part.ts";
export { wouldTestAny } from "./scheduled-tests/round.ts";
export { servicesPart } from "./services-part.ts";
export { BOOT_MS, CLONES_ARE_ISOLATED, testFailovers } from "./test-failover/test-failover.ts";
export { replacedDisksPart } from "./unreplicated/deleted/part.ts";
