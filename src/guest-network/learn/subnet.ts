import { isIPv4 } from "node:net";
import { compareAddresses, networkOf } from "../../ip.ts";

/** The first address of a subnet such as 192.168.1.0/24, its prefix length, and its number of addresses. */
export function partsOf(subnet: string) {
  const [first = "", bits] = subnet.split("/");
  return { first, bits: Number(bits), size: 2 ** (32 - Number(bits)) };
}

/** Whether a device can have this address in a subnet, which excludes its first and its last. */
export function isHostOf(subnet: string, address: string): boolean {
  const { first, bits, size } = partsOf(subnet);
  if (!isIPv4(address) || networkOf(address, bits) !== subnet) return false;
  return ![0, size - 1].includes(compareAddresses(address, first));
}
