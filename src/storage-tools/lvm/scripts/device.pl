# Reads and writes past the page cache, which a large copy would flood, and which hides a full pool from the writer.
my $PIECE = 2**20;

sub open_device {
    my ($path, $flags) = @_;
    sysopen(my $handle, $path, $flags | Fcntl::O_DIRECT()) or die "cannot open $path: $!\n";
    return { path => $path, handle => $handle, size => 0 + sysseek($handle, 0, 2) };
}

# glibc returns freed pieces to the kernel, which clears them again, until it has seen a larger block freed (mallopt(3),
# M_MMAP_THRESHOLD). That took a third of the sender's time. This block is never touched.
if (open(my $nothing, '<', '/dev/null')) { sysread($nothing, my $block, 16 * $PIECE); undef $block }

# Direct I/O needs an aligned address, so the data lies at an offset in a string that never has to grow.
sub new_buffer {
    my $buffer = { bytes => '' };
    vec($buffer->{bytes}, $PIECE + 8192, 8) = 0;
    $buffer->{start} = -unpack('Q', pack('p', $buffer->{bytes})) % 4096;
    return $buffer;
}

my $own_buffer = new_buffer();

sub read_into {
    my ($buffer, $device, $at, $length) = @_;
    $on_tick->();
    my $read = sysseek($device->{handle}, $at, 0) && sysread($device->{handle}, $buffer->{bytes}, $length, $buffer->{start});
    die "cannot read $device->{path}: " . (defined $read ? 'it ends early' : $!) . "\n" if ($read // 0) != $length;
}

sub read_at {
    read_into($own_buffer, @_);
    return substr($own_buffer->{bytes}, $own_buffer->{start}, $_[2]);
}

sub write_at {
    my ($device, $at, $data) = @_;
    my ($length, $start) = (length $data, $own_buffer->{start});
    substr($own_buffer->{bytes}, $start, $length, $data);
    sysseek($device->{handle}, $at, 0) or write_failed($device);
    # A short write sets no error. Writing the rest does.
    for (my $done = 0; $done < $length;) {
        $done += syswrite($device->{handle}, $own_buffer->{bytes}, $length - $done, $start + $done) || write_failed($device);
    }
}

sub write_failed {
    my ($device) = @_;
    $device->{has_failed} = 1;
    my $message = "cannot write $device->{path}: $!";
    $!{ENOSPC} ? no_room($message) : die "$message\n";
}
