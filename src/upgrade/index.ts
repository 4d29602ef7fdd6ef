/** What other features may use of the upgrade. */

export { kernelOfNextBoot, readKernels } from "./kernel.ts";
export { keepTriedKernel, rebootStep, updateSteps } from "./lone-host.ts";
