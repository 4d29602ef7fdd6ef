/** The lines for the unit of a service that runs all year and mostly waits (docs/facts/hosts.md#an-idle-process). */
export const FRUGAL_RUNTIME = `# Compiling JavaScript, and collecting garbage on a timer or in several threads, would cost more than the work itself.
Environment=BUN_JSC_useJIT=0 BUN_JSC_numberOfGCMarkers=1 BUN_JSC_useConcurrentGC=0 BUN_GC_TIMER_DISABLE=1
Environment=BUN_JSC_collectionTimerMaxPercentCPU=0.0001`;
