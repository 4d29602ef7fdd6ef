import { measureReturn } from "../test/sim/many-guests.ts";

/** The return of a failed node in the simulator. The guests run on pve2, so a service on pve3 does everything by SSH. */
export async function benchManyGuests(): Promise<void> {
  const rows = [];
  for (const service of ["pve2", "pve3"])
    for (const guests of [10, 100]) rows.push({ service, guests, ...(await measureReturn(guests, service)) });
  console.table(rows);
}
