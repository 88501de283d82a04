//go:build integration && !portable

package hosts

import (
	"fmt"
	"strings"
	"testing"
)

func TestReleasedSetupKeepsWorking(t *testing.T) {
	for _, version := range []string{"0.9.0", "0.10.0", "0.11.0", "0.12.0"} {
		t.Run(version, func(t *testing.T) { upgradeSetup(t, version) })
	}
}

// upgradeSetup sets up a cluster with a release, and upgrades the package on all machines. The operator's
// directory, its bundles and the hosts' files then serve for a backup, a renewal, a replacement, a change and a restore.
func upgradeSetup(t *testing.T, version string) {
	onSiteOfRelease(t, version, func(s *site) {
		s.installPackage("released.deb", 1, 2, 3, 4)
		s.run(`cp "$RELEASED" bin/tercet
			tercet version
			tercet cluster init prod q1.example.com q2.example.com q3.example.com --valkey --backup /var/lib/nfs
			for i in 1 2 3 4; do ssh q$i install -d -o tercet /var/lib/nfs; done
			for i in 1 2 3; do ssh q$i.example.com sudo tercet setup <prod/n$i.bundle; done
			cp -r prod founding
			tercet cluster finish prod
			tercet send orders kept --context prod
			tercet cluster renew prod
			cp -r prod renewals
			ssh q1 'echo push-allow: 10.9.0.0/24 >>/etc/tercet.yaml'`, version)

		s.run(`cp "$BINARY" bin/next; mv bin/next bin/tercet`)
		s.install(4)
		for _, i := range []int{1, 2, 3} {
			s.upgrade(i)
		}
		s.run(startBackup(2), "created backup")
		s.run("scp -r q2:/var/lib/nfs copy; tercet backup verify copy --identity prod/backup.key", "verified 1 backup")

		// The release's bundles: setup recognises its files, and the user's change.
		s.run("ssh q1.example.com sudo tercet setup <founding/n1.bundle", "keeping your version of /etc/tercet.yaml")
		if out := s.run("ssh q3.example.com sudo tercet setup <founding/n3.bundle"); strings.Contains(out, "your version") {
			s.Error("setup takes a file of the release for an edited one")
		}
		s.run("ssh q3.example.com sudo tercet setup <renewals/n3.bundle", "has its new certificate")
		s.fails("ssh q3.example.com sudo tercet setup <founding/n3.bundle", "older than")

		s.run(s.commands("production.md", "Renew the certificates"))
		s.await("openssl s_client -connect q3.example.com:7300 </dev/null", s.run("ssh q3 cat /etc/tercet/tls.crt"))
		s.fails("ssh q3.example.com sudo tercet setup <renewals/n3.bundle", "older than")

		s.powerOff(2)
		s.run(s.commands("production.md", "Replace a dead node"))
		s.run(`tercet receive orders --group g --server https://q4.example.com:7300 --ca prod/ca.pem --token-file prod/app.token`, "kept")
		s.run(`REDISCLI_AUTH=$(cat prod/valkey.password) valkey-cli -h q4.example.com --tls --cacert prod/ca.pem XLEN orders`, "1")
		s.restoreInPlace()
	})
}

// restoreInPlace restores the release's cluster on its own hosts, whose sudo needs a password. Each has its own backups.
func (s *site) restoreInPlace() {
	s.run(change("--new-backup-key --backup-keep 30"), "now encrypts to", "now keeps 30")
	s.run(startBackup(3), "created backup")
	s.run(`for i in 1 3 4; do
			ssh q$i 'systemctl stop tercet; echo admin:swordfish | chpasswd; sed -i s/NOPASSWD:// /etc/sudoers.d/admin'
		done
		ssh q3 tar -cC /var/lib/nfs . | ssh q1 tar -xC /var/lib/nfs
		tercet cluster restore prod q1.example.com q4.example.com q3.example.com --old-hosts-gone`)
	setup := func(host, node int) string {
		manual := strings.NewReplacer("q1.", fmt.Sprintf("q%d.", host), "n1.", fmt.Sprintf("n%d.", node))
		return "exec <<<swordfish\n" + manual.Replace(s.commands("production.md", "If sudo needs a password"))
	}
	s.fails(setup(1, 1), "holds data of another n1")
	s.run("scp -q prod/n1.bundle q1:/run")
	s.fails("ssh q1 'tercet setup </run/n1.bundle'", "holds the backups' key", "sudo needs a password")
	s.run("for i in 1 3 4; do ssh q$i mv /var/lib/tercet /var/lib/tercet.old; done")
	s.run(setup(3, 3))
	s.run(setup(4, 2))
	s.run(setup(1, 1), "keeping your version of /etc/tercet.yaml", "n1 has restored backup")
	s.run("tercet cluster finish prod", "The cluster is ready")
	s.run("tercet receive orders --group restored --context prod --token-file prod/app.token", "kept")
	s.expectServices(1, 3, 4)
	s.expectNoSecrets("")
}

// upgrade installs the package under test beside a running node, which neither dpkg nor needrestart may restart. As a
// negative control, needrestart then restarts the node without the package's override.
func (s *site) upgrade(i int) {
	ssh := fmt.Sprint("ssh q", i)
	process := s.run(ssh + mainPID)
	s.install(i)
	s.run(ssh+" needrestart -l -r a", "being deferred:\n systemctl restart tercet.service")
	if s.run(ssh+mainPID) != process {
		s.Fatal("the upgrade has restarted the node")
	}
	s.run(ssh + " 'rm /etc/needrestart/conf.d/tercet.conf; needrestart -l -r a'")
	if s.run(ssh+mainPID) == process {
		s.Fatal("needrestart does not restart the node without the override")
	}
	s.run("tercet cluster finish prod")
}
