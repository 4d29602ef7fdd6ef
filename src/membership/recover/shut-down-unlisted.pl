# Asks a guest to shut down whose VMID belongs to a guest of another node, so that qm and pct refuse. It never forces it.
# Arguments: qm or pct, the VMID, and the seconds to wait.
use strict;
my ($tool, $vmid, $seconds) = @ARGV;
require($tool eq 'pct' ? 'PVE/LXC.pm' : 'PVE/QemuServer.pm');

# With the second argument, Proxmox does not insist on a configuration.
sub is_running { return $tool eq 'pct' ? PVE::LXC::check_running($vmid) : PVE::QemuServer::check_running($vmid, 1) }

exit if !is_running();
if ($tool eq 'pct') { system('lxc-stop', '-n', $vmid, '--nokill', '--nowait') == 0 or die "lxc-stop failed\n" }
else { PVE::QemuServer::Monitor::mon_cmd($vmid, 'system_powerdown') }
for (my $left = $seconds; is_running(); $left--) {
  die "it is still running after $seconds s\n" if $left <= 0;
  sleep 1;
}
