package PVE::QemuServer::Monitor;

# What tailmox asks of QEMU around a snapshot on LVM-thin (docs/dev/facts/lvm-thin.md#taking-a-version).
use strict;
use warnings;

sub mon_cmd {
  my ($vmid, $command) = @_;
  my $paused = "/run/qemu-server/$vmid.paused";
  die "VM $vmid not running\n" if !-e "/run/qemu-server/$vmid.pid";
  return { status => -e $paused ? 'paused' : 'running' } if $command eq 'query-status';
  if ($command eq 'stop') {
    open(my $file, '>', $paused) or die "$paused: $!\n";
    close($file) or die "$paused: $!\n";
  }
  elsif ($command eq 'cont') { unlink $paused }
  else { die "VM $vmid qmp command '$command' failed - the mock does not know it\n" }
  return {};
}

1;
