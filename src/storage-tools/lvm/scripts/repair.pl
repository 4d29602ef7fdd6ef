# Clears up after a command of ours that was killed or lost power (docs/dev/facts/lvm-thin.md#power-failures).
use File::Temp ();

sub repair_pool {
    my ($pool) = @_;
    return if !-e '/dev/mapper/' . device_name($pool) . '-tpool';
    my $only_repair = own_lock("$pool.repair", 300) or die "another repair of $pool does not end\n";
    # A sync that holds this lock has released any old reservation itself.
    my $lock = own_lock($pool, 0);
    print "Released the metadata of $pool, which an interrupted sync had reserved.\n" if $lock && release_own($pool);
    undef $lock;
    my $name = unblock($pool, \my %sections);
    # LVM sends the messages that it has queued only when it creates or removes another volume.
    my ($group, $pool_name) = split m{/}, $pool;
    my $dummy = "tmx_repair-$pool_name";
    lvm(qw(lvcreate -V 4m -ky -n), $dummy, '--thinpool', $pool) if defined $name && !$sections{$dummy};
    lvm(qw(lvremove -f), "$group/$dummy") if defined $name || $sections{$dummy};
    print "Finished the interrupted LVM command for $name in $pool.\n" if defined $name;
}

# LVM records a message, sends it to the kernel, and then raises the kernel's transaction ID to its own. Returns what
# the message is about if those steps were interrupted, and fills in LVM's record of each volume.
sub unblock {
    my ($pool, $sections) = @_;
    my ($group, $pool_name) = split m{/}, $pool;
    # While this lock is held, no LVM command is in the middle of those steps.
    my ($locks) = output_of(qw(lvmconfig --typeconfig full global/locking_dir)) =~ /"(.+)"/;
    mkdir($locks, 0700);
    my $lock = try_lock("$locks/V_$group", 120) or die "an LVM command has kept $group locked for two minutes\n";
    %$sections = read_group($group) =~ /^\t\t(\S+) \{\n(.*?)^\t\t\}/gms;
    my $section = $sections->{$pool_name} // die "$pool does not exist\n";
    my ($transaction) = $section =~ /^\s*transaction_id = (\d+)/m;
    my $is_behind = pool_status($pool)->{transaction} + 1 == $transaction;
    my ($name, @more) = $section =~ /^\s*create = "(.+)"/gm;
    return $is_behind && $section =~ /^\s*delete = /m ? 'a removed volume' : undef if !defined $name;
    my ($id) = $sections->{$name} =~ /^\s*device_id = (\d+)/m;
    my @origin = $sections->{$name} =~ /^\s*origin = "(.+)"/m;
    return if @more || !grep { /^(?:tmx|kept-|restoring-|mounted-)|-rehearsal-/ } $name, @origin;
    for my $disk (map { "$group/$_" } @origin) {
        next if !-e '/dev/mapper/' . device_name($disk) || device_info($disk, 'suspended') ne 'Suspended';
        output_of('dmsetup', 'resume', device_name($disk));
        print "Resumed $disk, which an interrupted snapshot had left suspended.\n";
    }
    return if !$is_behind;
    # If the kernel has created the volume, sending the message again would fail forever. Only the last step is missing.
    my $created = creating_transaction($pool, $id);
    die "$pool has an older volume with the thin ID $id, which LVM does not know\n"
        if $created >= 0 && $created != $transaction - 1;
    tell_pool($pool, "set_transaction_id $created $transaction") if $created >= 0;
    return $name;
}

# Returns -1 if the kernel has no such volume. The reservation may be taken, so this reads the live metadata, and the
# answer counts if the kernel wrote nothing meanwhile.
sub creating_transaction {
    my ($pool, $id) = @_;
    for (1 .. 100) {
        my $metadata = eval { open_metadata($pool, 0) } or next;
        my $created = eval { look_up($metadata, 'details', $id) // -1 } // next;
        return $created if read_at($metadata, 0, 4096) eq $metadata->{superblock};
    }
    die $@ || "the metadata of $pool keeps changing\n";
}

sub read_group {
    my ($group) = @_;
    my $directory = File::Temp->newdir(DIR => '/run');
    output_of('vgcfgbackup', '--nolocking', '-f', "$directory/group", $group);
    open(my $file, '<', "$directory/group") or die "cannot read the metadata of $group: $!\n";
    return join('', <$file>);
}
