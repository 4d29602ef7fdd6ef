/**
 * In a service that runs all year and mostly waits, compiling JavaScript, and collecting garbage on a timer or in several
 * threads, would cost more than the work itself. Without the timer, a collection waits for the heap to fill,
 * so the heap is kept small (docs/dev/facts/hosts.md#an-idle-process).
 */
const OPTIONS = [
  "BUN_JSC_useJIT=0",
  "BUN_JSC_numberOfGCMarkers=1",
  "BUN_JSC_useConcurrentGC=0",
  "BUN_JSC_collectionTimerMaxPercentCPU=0.0001",
  "BUN_GC_TIMER_DISABLE=1",
  "BUN_JSC_largeHeapSize=1048576",
];

/** The line for the unit of such a service. */
export const FRUGAL_RUNTIME = `Environment=${OPTIONS.join(" ")}`;
