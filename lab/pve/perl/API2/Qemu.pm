package PVE::API2::Qemu;

# Answers the calls of lab/pve/guests/perl.ts, so that a module in PERL5OPT has the effect that it has on the real qm.
use strict;
use warnings;
use PVE::QemuServer;
use Socket;

sub vm_start { PVE::Cluster::check_cfs_quorum() }

my %calls = (
  quorum => \&vm_start,
  load => \&PVE::QemuServer::load_text,
  write => \&PVE::QemuServer::write_text,
);

# Forks a process that answers until the caller has ended. Returns the caller's socket, which survives an exec.
sub serve {
  local $^F = 1024;
  socketpair(my $caller, my $server, AF_UNIX, SOCK_STREAM, 0) or die "socketpair: $!\n";
  return $caller if fork() // die "fork: $!\n";
  close $_ for $caller, *STDOUT, *STDERR;
  while (my $line = <$server>) {
    my ($call, $vmid, $text) = split ' ', $line;
    my $answer = eval { $calls{$call}->($vmid, pack 'H*', $text // '') // '' };
    syswrite $server, (defined $answer ? 'ok ' : 'died ') . unpack('H*', $answer // $@) . "\n";
  }
  exit;
}

1;
