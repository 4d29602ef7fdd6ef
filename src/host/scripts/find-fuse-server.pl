# Arguments: VMID [ROOT]. Prints "found" if a process of that container has opened /dev/fuse, "none" if none has, and
# "unknown" if no process of it is visible. Its mounts would not tell, because Docker inside a container has mount
# namespaces of its own.
use strict;
use warnings;

my ($vmid, $root) = @ARGV;
$root //= '';

my @processes = grep { cgroups_of($_) =~ m{:/lxc/$vmid(?:/|$)}m } glob "$root/proc/[0-9]*";
my $is_found = grep { (readlink($_) // '') =~ m{/dev/fuse\b} } map { glob "$_/fd/*" } @processes;
print $is_found ? "found\n" : @processes ? "none\n" : "unknown\n";

# A process may have ended since it was listed.
sub cgroups_of {
    my ($process) = @_;
    my $is_open = open my $file, '<', "$process/cgroup";
    return '' if !$is_open && ($!{ENOENT} || $!{ESRCH});
    die "$process/cgroup: $!\n" if !$is_open;
    my $text = join '', <$file>;
    close $file;
    return $text;
}
