#!/bin/bash
# Installs, upgrades and purges /milena.deb. It runs as root of a minimal Debian, in a network of its own.
set -euxo pipefail
mount -t proc proc /proc
echo '127.0.0.1 localhost' >/etc/hosts

unit() { sed -n "s/^$1=-\?//p" /lib/systemd/system/milena.service; }

# Runs the unit's command as its user.
start() {
    setpriv --reuid "$(unit User)" --regid milena --clear-groups sh -c ". $(unit EnvironmentFile); exec $(unit ExecStart)" &
    milena cluster health --wait 120
}

stop() {
    kill $!
    wait $!
}

has_the_record() { [ "$(milena consume greetings --group "$1" --from beginning --exit)" = hello ]; }

dpkg --install /milena.deb
dpkg-deb --info /milena.deb md5sums | (cd / && md5sum --check --quiet)
test -f /usr/share/man/man1/milena.1.gz
bash /usr/share/bash-completion/completions/milena
test -f /usr/share/doc/milena/deploy/alerts.yaml
grep '^ExecStart=/usr/bin/milena cluster heal ' /lib/systemd/system/milena-heal.service
test ! -L /etc/systemd/system/multi-user.target.wants/milena-heal.service
mkdir -m 700 /var/lib/milena/lost+found
start
milena topic create greetings
echo hello | milena produce greetings
has_the_record installed

echo 'num.partitions=2' >>/etc/milena/server.properties
dpkg-deb --raw-extract /milena.deb /next
sed -i 's/^Version: .*/&+1/' /next/DEBIAN/control
dpkg-deb -Znone --build /next /next.deb
dpkg --install /next.deb
grep num.partitions=2 /etc/milena/server.properties
stop
start
has_the_record upgraded
stop

dpkg --remove milena
test ! -e /usr/bin/milena
dpkg --purge milena
test ! -e /etc/milena
dpkg --install /milena.deb
start
has_the_record reinstalled
stop
