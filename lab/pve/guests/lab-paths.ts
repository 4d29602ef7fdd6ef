/** Hosts with bridges share this directory. It holds what a guest takes along to another host. */
export const GUESTS_DIR = "/var/lib/lab-guests";

/** lab/lan/device, on such a host. */
export const DEVICE_PROGRAM = "/usr/local/bin/lab-device";

/** A file in `GUESTS_DIR`, such as "192.168.1.51/24 192.168.1.1". A guest without one uses DHCP. */
export function addressFile(vmid: number): string {
  return `${vmid}.address`;
}
