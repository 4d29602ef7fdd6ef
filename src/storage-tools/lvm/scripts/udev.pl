# udev examines each volume that becomes active, and hands a guest's RAID member to mdadm, or its Btrfs to the kernel, as if
# it were a disk of this node (docs/dev/facts/lvm-thin.md#udev).
use strict;
use warnings;

# Its number puts it between LVM's rules, which find the volume's name, and those that examine the contents.
my $RULE_FILE = '/run/udev/rules.d/57-tailmox.rules';
my $OWN_VOLUMES = 'tmx_*|tmxpart_*|kept-*-[0-9]*-*|restoring-[0-9]*-*|mounted-[0-9]*-*|vm-[0-9]*-rehearsal-*';
my $RULE = "# tailmox keeps udev from examining its copies of guests' disks. See: tailmox help host-changes\n"
    . qq(ENV{DM_LV_NAME}=="$OWN_VOLUMES", )
    . qq(ENV{DM_UDEV_DISABLE_DISK_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1"\n);

# Each LVM command sees to this, so it holds on every node from the first sync on. Most guests do not need the rule, so a
# failure here must not stop a failover.
sub hide_from_udev {
    return if !-e '/run/udev/control' || text_of($RULE_FILE) eq $RULE;
    mkdir('/run/udev/rules.d');
    my $unfinished = "$RULE_FILE.$$";
    open(my $file, '>', $unfinished) or return;
    print {$file} $RULE;
    if (!close($file) || !rename($unfinished, $RULE_FILE)) {
        unlink($unfinished);
        return;
    }
    # udev itself looks for new rules only every few seconds.
    waitpid(child(sub { become(qw(udevadm control --reload --timeout 10)) }), 0);
}

# Returns a sentence for each of these volumes, named VG/LV, on which the kernel has built another device.
sub describe_holders {
    my %volumes = map { (device_name($_) . "\n" => $_) } @_;
    my @sentences;
    for my $device (glob '/sys/block/dm-*') {
        my $volume = $volumes{ text_of("$device/dm/name") } // next;
        for my $holder (map { s{.*/}{}r } glob "$device/holders/*") {
            my $name = text_of("/sys/block/$holder/dm/name") =~ s/\n//r || $holder;
            push @sentences, $holder =~ /^md/
                ? "$volume is held by the RAID array /dev/$name of this node; release it with: mdadm --stop /dev/$name\n"
                : "$volume is held by the device $name of this node\n";
        }
    }
    return @sentences;
}

sub print_holders { print describe_holders(@_) }

sub device_name { return $_[0] =~ s/-/--/gr =~ s{/}{-}r }

sub text_of {
    open(my $file, '<', $_[0]) or return '';
    return join('', <$file>);
}
