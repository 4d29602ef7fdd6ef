/** How long `work` computes. Unlike the time that passes, that hardly depends on what else the machine is doing. */
export function cpuMsOf(work: () => unknown): number {
  const [started, before] = [performance.now(), process.cpuUsage()];
  work();
  const { user, system } = process.cpuUsage(before);
  // The process's figure includes its other threads, such as the garbage collector's.
  return Math.min(performance.now() - started, (user + system) / 1000);
}
