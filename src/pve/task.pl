# Shows its input as a task in Proxmox's task log. Arguments: the task's type and ID.
# The last line of the input is a NUL, followed by the error if there was one.
use strict;
use warnings;

sub copy_input {
  local $SIG{TERM} = sub { die "only this log was stopped, and tailmox continues\n" };
  while (my $line = readline *STDIN) {
    return if $line eq "\0\n";
    die "$1\n" if $line =~ /^\0(.*)/;
    print $line;
  }
  die "tailmox was interrupted\n";
}

require PVE::RPCEnvironment;
# Proxmox's command-line environment repeats a task's output here.
open STDOUT, ">", "/dev/null" or die "/dev/null: $!\n";
PVE::RPCEnvironment->setup_default_cli_env();
PVE::RPCEnvironment::get()->fork_worker($ARGV[0], $ARGV[1], undef, \&copy_input);
