#!/bin/sh
# Creates the files of the image: the binary, the libraries that it needs, a user, and directories for data.
#   rootfs.sh IN ROOT WRITABLE EPOCH     IN contains sidelock and LICENSE; every file gets the time EPOCH
# Runs in the stage `rootfs` of the Dockerfile, and takes the libraries from that system. scripts/packaging/image passes them in
# IN/libraries instead, because they may be for another architecture.
# Outside of a checkout, IN must also contain THIRD-PARTY-NOTICES.
set -eu
in=$1 root=$2 writable=$3 epoch=$4
umask 022

mkdir -p "$root/etc" "$root/var/lib/dpkg/status.d" "$root/usr/share/doc/sidelock"
install -m 755 "$in/sidelock" "$root/sidelock"
install -m 644 "$in/LICENSE" "$root/usr/share/doc/sidelock/LICENSE"
[ -f "$in/THIRD-PARTY-NOTICES" ] || "$(dirname "$0")/../scripts/packaging/notices" "$in"
install -m 644 "$in/THIRD-PARTY-NOTICES" "$root/usr/share/doc/sidelock"

# The dynamic loader and the libraries, at the same paths as on Debian.
copy_own_libraries() {
    # The loader may prefer the libraries of a compiler that is not Debian's.
    loaded=$(LD_LIBRARY_PATH="/lib/$(uname -m)-linux-gnu" ldd "$root/sidelock")
    case $loaded in
        *"not found"*) echo "$loaded" >&2; exit 1 ;;
    esac
    for library in $(echo "$loaded" | grep -o '/[^ ]*' | xargs realpath --no-symlinks); do
        cp --dereference --parents --preserve=mode "$library" "$root"
        # Vulnerability scanners need the package's status, and the libraries' licences require the copyright file.
        package=$(dpkg -S "$library" "/usr$library" 2>/dev/null | head -n 1 | cut -d : -f 1)
        [ -n "$package" ] || { echo "$library belongs to no package" >&2; exit 1; }
        dpkg -s "$package" >"$root/var/lib/dpkg/status.d/$package"
        cp --dereference --parents --preserve=mode "/usr/share/doc/$package/copyright" "$root"
    done
    cp --dereference --parents --preserve=mode /etc/os-release "$root"
    # Fails if a library is missing.
    chroot "$root" /sidelock version
}
if [ -d "$in/libraries" ]; then cp -R "$in/libraries/." "$root"; else copy_own_libraries; fi
# Debian's copyright files only refer to the texts of common licences, such as glibc's LGPL.
for licence in /usr/share/common-licenses/*; do
    if grep -qsF "$licence" "$root"/usr/share/doc/*/copyright; then install -D -m 644 "$licence" "$root$licence"; fi
done

cat >"$root/etc/passwd" <<'END'
root:x:0:0:root:/:/sbin/nologin
nonroot:x:65532:65532:nonroot:/:/sbin/nologin
END
cat >"$root/etc/group" <<'END'
root:x:0:
nonroot:x:65532:
END
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"

# Data of a node, state of a sidecar, certificates, and temporary files of `sidelock dev`.
mkdir -p "$writable"
mkdir -m 700 "$writable/data" "$writable/state"
mkdir -m 755 "$writable/certs"
mkdir -m 1777 "$writable/tmp"

find "$root" "$writable" -exec touch --no-dereference --date="@$epoch" {} +
