/**
 * From this round-trip loss on, corosync retransmits so often that changes are noticeably slower. `doctor`, the monitor
 * and the forecast share the threshold, so that they name the same links.
 * This file imports nothing, because the dashboard bundles it for the browser.
 */
export const FELT_LOSS = 0.01;
