import { timeSpan } from "../../format.ts";
import { DEFAULT_INTERNET_WAIT_MS, WAIT_FOR_INTERNET } from "../settings/keys.ts";
import type { Settings } from "../settings/settings.ts";

export function internetWaitMs(settings: Settings): number {
  return settings.peek(WAIT_FOR_INTERNET) ?? DEFAULT_INTERNET_WAIT_MS;
}

/** The price of the setting wait-for-internet, for a plan. */
export function describeInternetWait(settings: Settings, primary = "the node of a primary site"): string {
  const waitMs = internetWaitMs(settings);
  return waitMs === 0
    ? `If ${primary} boots without internet, it starts its guests after about a minute, also those that were failed over.`
    : `If ${primary} boots without internet, its guests stay off for up to ${timeSpan(waitMs)}, unless its router or DNS is one of them. ` +
        `The setting ${WAIT_FOR_INTERNET.key} changes that time.`;
}
