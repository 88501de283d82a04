//go:build integration && !portable

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

const (
	doctor  = "tercet doctor --context prod"
	mainPID = " systemctl show --value --property MainPID tercet"
)

func TestProductionPageByNames(t *testing.T) { onSite(t, (*site).followPage) }

func TestProductionPageByAddresses(t *testing.T) {
	onSite(t, func(s *site) {
		s.byAddress = true
		s.followPage()
	})
}

func (s *site) followPage() {
	s.install(1, 2, 3, 4)
	bucket := s.serveBucket()
	s.setUp()
	s.checkHosts()
	s.checkChecklist(3)
	verifyClients := s.startClients()
	verifyClients()
	s.renew()
	verifyClients()
	s.restartAndReboot(bucket)
	verifyClients()
	s.replaceAtANewAddress(verifyClients)
	s.replaceInPlace(bucket)
	verifyClients()
	s.checkChecklist(3)
	s.checkManualsUser()
	s.rehearse(bucket)
}

func (s *site) setUp() {
	steps := strings.Split(s.commands("production.md", "Set it up"), "\n")
	if len(steps) != 5 {
		s.Fatalf("want five commands: %q", steps)
	}
	// These hosts have no role, and the operator's credentials must not stand in for it.
	s.run(strings.TrimSuffix(steps[0], withHostsKey), steps[1:]...)
	const withCredentials = "AWS_ACCESS_KEY_ID=$AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY=$AWS_SECRET_ACCESS_KEY sudo --preserve-env "
	s.fails(strings.Replace(steps[1], "sudo ", withCredentials, 1), "the timer's user cannot use s3://acme/tercet")
	s.run(steps[0])
	s.fails("ssh q2.example.com sudo tercet setup < prod/n1.bundle", "this host is q2.example.com")
	s.run(steps[1] + "\n" + steps[2])
	s.fails(steps[4]+" --wait 0s", "n3 on q3.example.com")
	s.await(doctor+" --timeout 0", "n1 is waiting for n3 at q3.example.com:7400")

	s.run(strings.Join(steps[:4], "\n") + "\ncp -r prod old")
	exports := strings.Split(s.commands("production.md", "Connect an application"), "\n")[:3]
	s.run(steps[4], append(exports, "prod/backup.key", "prod/ca.key")...)
	s.run(steps[0] + "\nssh q1.example.com sudo tercet setup < old/n1.bundle\n" + steps[4])
	s.run(`test "$(tercet backup list s3://acme/tercet -o json | grep -c recipients)" = 1`)
}

func (s *site) checkHosts() {
	s.expectServices(1, 2, 3)
	s.run("ssh q1 'stat -c %n=%U:%G:%a /etc/tercet.yaml /etc/tercet/* /var/lib/tercet /var/lib/tercet/tls/*'",
		"tercet.yaml=root:tercet:640", "tls.key=root:tercet:640",
		"backup.token=root:tercet:640", "lib/tercet=tercet:tercet:700", "node.pem=tercet:tercet:600")
	s.expectNoSecrets("old/*.bundle")
	s.run(`test -z "$(find prod -perm /077)"
		test "$(sort -u hosts/*/files/etc/tercet/backup.token | wc -l)" = 3`)
}

// expectNoSecrets searches all that the hosts have written, their journals included, and further files for the operator's
// secrets. After `finish`, not even the directory has a founding token.
func (s *site) expectNoSecrets(files string) {
	s.Helper()
	const written = " hosts/*/{files,var} nfs "
	found := s.run(`(cat prod/*.token prod/valkey.password prod/backup.key; sed -n 3p prod/ca.key; echo secret-of-operator) >secrets
		grep -rlFf secrets` + written + files + ` || [ $? = 1 ]
		grep -rl --exclude-dir=usr --exclude='*.deb' tercet-found-` + written + `prod || [ $? = 1 ]`)
	if found != "" {
		s.Fatal("these files have a secret")
	}
}

// expectServices checks that each host runs its node and its backup timer, now and after a boot.
func (s *site) expectServices(hosts ...int) {
	s.Helper()
	for _, i := range hosts {
		s.await(fmt.Sprintf("ssh q%d 'for unit in tercet.service tercet-backup.timer; do "+
			"systemctl is-enabled $unit; systemctl is-active $unit; done' | xargs", i), "enabled active enabled active")
	}
}

// checkChecklist scrapes a host, and runs the checklist.
func (s *site) checkChecklist(i int) {
	s.run(fmt.Sprintf(`curl -fsS -o /dev/null --cacert prod/ca.pem -H "Authorization: Bearer $(cat prod/monitor.token)" \
		'https://q%d.example.com:7300/metrics/topics?match=*'`, i))
	out := s.run(s.commands("production.md", "Checklist")+" || true", "ok    peer-tls", "ok    client-tls", "ok    valkey-users", "ok    backup")
	for _, m := range regexp.MustCompile(`(?m)^fail +(\S+).*`).FindAllStringSubmatch(out, -1) {
		if m[1] != "open-files" { // the hosts cannot exceed the machine's hard limit
			s.Error(m[0])
		}
	}
}

func (s *site) renew() {
	s.run("ssh q1 'echo push-allow: 10.9.0.0/24 >>/etc/tercet.yaml; systemctl reload tercet'")
	s.await(doctor, "a reload of n1 could not apply push-allow")
	s.run("ssh q3 chmod 600 /etc/tercet/tls.key")
	s.fails(doctor, "n3 cannot use the certificate in --tls-cert", "permission denied")

	const pid, stored = "ssh q3" + mainPID, "ssh q3 cat /etc/tercet/tls.crt"
	process, old := s.run(pid), s.run(stored)
	s.run(s.commands("production.md", "Renew the certificates"))
	renewed := s.run(stored)
	s.await("openssl s_client -connect q3.example.com:7300 </dev/null", renewed)
	if renewed == old || s.run(pid) != process {
		s.Error("want a new certificate in the same process")
	}
	s.run(doctor, "ok    certificates")
	s.fails("ssh q1.example.com sudo tercet setup < old/n1.bundle", "older than")
}

// restartAndReboot checks what systemd does by itself: it restarts a node that has crashed, starts it at a boot, and
// makes up for a backup that was due while the host was off.
func (s *site) restartAndReboot(b *bucket) {
	s.run("ssh q2 systemctl kill --signal KILL tercet")
	s.await("ssh q2 systemctl show --property NRestarts tercet", "NRestarts=1")
	s.expectServices(2)
	s.run("tercet cluster finish prod")

	b.empty()
	s.run(`ssh q3 'touch --date "2 days ago" /var/lib/systemd/timers/stamp-tercet-backup.timer
		cd /etc/systemd/system; mkdir tercet-backup.timer.d
		printf "[Timer]\nRandomizedDelaySec=0\n" >tercet-backup.timer.d/now.conf'`)
	s.await("tercet cluster transfer n3 --context prod; tercet cluster status --context prod", "leader n3")
	s.reboot(3)
	s.run("ssh q3 journalctl -o cat -u tercet", "stopping: signal=terminated", "tercet.service: Deactivated successfully")
	s.expectServices(3)
	s.await("ssh q3 journalctl -o cat -u tercet-backup", "Finished tercet-backup.service")
	s.run("tercet backup verify s3://acme/tercet --identity prod/backup.key", "verified 1 backup")

	// A power cut in all zones.
	s.powerOff(1, 2, 3)
	s.boot(1, 2, 3)
	s.expectServices(1, 2, 3)
	s.run("tercet cluster finish prod")
}

func (s *site) replaceAtANewAddress(verifyClients func()) {
	steps := strings.Split(s.commands("production.md", "Replace a dead node"), "\n")
	s.await("tercet cluster transfer n2 --context prod; tercet cluster status --context prod", "leader n2")
	s.run("ssh q2 cat /etc/tercet/backup.token >n2.token")
	s.powerOff(2)
	verifyClients()
	s.run(steps[0]+"\ncp prod/n2.bundle superseded.bundle\n"+steps[0], steps[1:]...)
	s.fails("ssh q4.example.com sudo tercet setup < old/n2.bundle", "the cluster already runs")
	s.fails("ssh q4.example.com sudo tercet setup < superseded.bundle", "the cluster refuses this bundle")
	s.run(strings.Join(steps, "\n"))
	s.fails(steps[0], "n2 is running")
	s.fails("tercet topic list --context prod --token-file n2.token", "no valid token")
	s.await("tercet cluster transfer n2 --context prod; tercet cluster status --context prod", "leader n2")
	verifyClients()
}

// replaceInPlace loses the source of the backups, whose configuration was edited.
func (s *site) replaceInPlace(b *bucket) {
	s.run(startBackup(4), "skipped: backup")
	s.run("ssh q1 systemctl disable tercet")
	s.powerOff(1)
	b.empty()
	s.run(startBackup(3)+" &\n"+startBackup(4)+"\nwait $!", "from node n3", "skipped: ")
	s.run("tercet backup verify s3://acme/tercet --identity prod/backup.key", "verified 1 backup")

	const setup = "ssh q1.example.com sudo tercet setup < prod/n1.bundle"
	s.run("tercet cluster replace n1 --dir prod")
	s.boot(1)
	s.fails(setup, "holds data of another n1")
	s.run("ssh q1 mv /var/lib/tercet /var/lib/tercet.old\n"+setup, "keeping your version of /etc/tercet.yaml")
	s.run("tercet cluster finish prod\nssh q1 grep push-allow /etc/tercet.yaml")
	s.expectServices(1, 3, 4)
}

func (s *site) checkManualsUser() {
	s.run(`export TERCET_CONTEXT=prod; cp prod/valkey.password FILE; grep '^tercet user set' "$REPOSITORY/docs/security.md" | sh`)
	c := s.newApplication().valkeyClient("alice")
	s.check(c.Do(s.Context(), c.B().Xadd().Key("orders:1").Id("*").FieldValue().FieldValue("a", "b").Build()).Error())
}

func (s *site) rehearse(b *bucket) {
	const parked = `tercet group show orders billing -o json`
	s.run(`tercet context use prod
		echo '{source: shop, groups: [{topic: orders, name: billing, maxDeliveries: 1, park: true, parkedRetentionSeconds: 1209600}]}' >tercet.yaml
		tercet apply -f tercet.yaml
		tercet send orders poison
		tercet receive orders --group billing --lease 1s`)
	s.await(parked, `"parked":1`)
	b.empty()
	s.run(startBackup(1), "created backup")

	recipe := strings.Replace(s.commands("backup.md", "Rehearse a restore"), " &\n", " >&2 &\necho $! >rehearsal.pid\n", 1)
	out := s.run(recipe, "ok    quorum", "has 1 dead letter", "cluster: http://127.0.0.1:7390")
	const login = "export TERCET_TOKEN=$(cat rehearsal/rehearsal.token)\n"
	s.run(login + regexp.MustCompile("tercet parked redrive orders[^`]*").FindString(out))
	s.run(login+parked+" --server 127.0.0.1:7390", `"parked":0`)
	s.run(parked, `"parked":1`)
	s.fails("tercet topic list --token-file rehearsal/rehearsal.token", "no valid token")
	s.run("kill $(cat rehearsal.pid); flock rehearsal/lock true")

	s.run(`ssh q1 grep -v ^tls- /etc/tercet.yaml >copy.yaml
		echo "valkey-announce: q1.example.com:6379" >>copy.yaml
		echo "upstream: rediss://default:$(cat prod/valkey.password)@q3.example.com:6379" >>copy.yaml
		printf 'upstream-ca: prod/ca.pem\nupstream-except: orders*\n' >>copy.yaml`)
	s.start("copy", "exec tercet server --config copy.yaml --data rehearsal --http :7391 --valkey 0.0.0.0:6379")
	const valkeyCLI = "REDISCLI_AUTH=$(cat prod/valkey.password) valkey-cli --no-raw "
	s.await(valkeyCLI+"SET leak 1", "OK")
	s.run(valkeyCLI+"-h q3.example.com --tls --cacert prod/ca.pem GET leak", "(nil)")
	s.run(valkeyCLI+"SENTINEL get-master-addr-by-name mymaster", "127.0.0.1")
	s.run("cat copy.log", "peer,peers,upstream,upstream-ca,upstream-except,valkey-announce")
}
