//go:build integration && !portable

package hosts

import (
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/testing/testcert"
)

const (
	doctor = "tercet doctor --context prod"
	timer  = " systemctl start tercet-backup"
)

func TestProductionPageByNames(t *testing.T) { onSite(t, (*site).followPage) }

func TestProductionPageByAddresses(t *testing.T) {
	onSite(t, func(s *site) {
		s.byAddress = true
		s.followPage()
	})
}

func (s *site) followPage() {
	s.boot(1, 2, 3, 4)
	bucket := s.serveBucket()
	s.setUp()
	s.checkHosts()
	s.checkChecklist()
	verifyClients := s.startClients()
	verifyClients()
	s.renew()
	verifyClients()
	s.replaceAtANewAddress(verifyClients)
	s.replaceInPlace(bucket)
	verifyClients()
	s.checkChecklist()
	s.checkManualsUser()
	s.rehearse(bucket)
}

func (s *site) setUp() {
	steps := strings.Split(s.commands("production.md", "Set it up"), "\n")
	if len(steps) != 5 {
		s.Fatalf("want five commands: %q", steps)
	}
	// These hosts have no role, and the operator's credentials must not stand in for it.
	s.run(steps[0], steps[1:]...)
	s.fails(steps[1], "the timer's user cannot use s3://acme/tercet")
	steps[0] += " --backup-credentials hosts.key"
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
	s.run("ssh q1.example.com 'cat /run/enabled; stat -c %n=%U:%G:%a /etc/tercet.yaml /etc/tercet/* /var/lib/tercet /var/lib/tercet/tls/*'",
		"tercet.service", "tercet-backup.timer", "tercet.yaml=root:tercet:640", "tls.key=root:tercet:640",
		"backup.token=root:tercet:640", "lib/tercet=tercet:tercet:700", "node.pem=tercet:tercet:600")
	s.run(`(cat prod/*.token prod/valkey.password prod/backup.key; sed -n 3p prod/ca.key; echo "$AWS_SECRET_ACCESS_KEY") >secrets
		test -z "$(grep -rlFf secrets old/*.bundle host.*/etc host.*/lib)"
		test -z "$(grep -rl tercet-found- prod host.*/etc host.*/lib)$(find prod -perm /077)"
		test "$(sort -u host.*/etc/tercet/backup.token | wc -l)" = 3`)
}

func (s *site) checkChecklist() {
	s.run(`curl -fsS -o /dev/null --cacert prod/ca.pem -H "Authorization: Bearer $(cat prod/monitor.token)" \
		'https://q3.example.com:7300/metrics/topics?match=*'`)
	out := s.run(s.commands("production.md", "Checklist")+" || true", "ok    peer-tls", "ok    client-tls", "ok    valkey-users", "ok    backup")
	for _, m := range regexp.MustCompile(`(?m)^fail +(\S+).*`).FindAllStringSubmatch(out, -1) {
		if m[1] != "open-files" {
			s.Error(m[0])
		}
	}
}

func (s *site) renew() {
	s.run("ssh q1.example.com 'echo push-allow: 10.9.0.0/24 >>/etc/tercet.yaml; systemctl reload tercet'")
	s.await(doctor, "a reload of n1 could not apply push-allow")
	s.run("ssh q3.example.com chmod 600 /etc/tercet/tls.key")
	s.fails(doctor, "n3 cannot use the certificate in --tls-cert", "permission denied")

	const pid, stored = "ssh q3.example.com cat /run/tercet.pid", "ssh q3.example.com cat /etc/tercet/tls.crt"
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

func (s *site) replaceAtANewAddress(verifyClients func()) {
	steps := strings.Split(s.commands("production.md", "Replace a dead node"), "\n")
	s.await("tercet cluster transfer n2 --context prod; tercet cluster status --context prod", "leader n2")
	s.run("ssh q2.example.com cat /etc/tercet/backup.token >n2.token")
	s.powerOff("q2.example.com")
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
	s.run("ssh q4.example.com"+timer, "skipped: backup")
	s.powerOff("q1.example.com")
	b.empty()
	s.run("ssh q3.example.com"+timer+" &\nssh q4.example.com"+timer+"\nwait $!", "from node n3", "skipped: ")
	s.run("tercet backup verify s3://acme/tercet --identity prod/backup.key", "verified 1 backup")

	const setup = "ssh q1.example.com sudo tercet setup < prod/n1.bundle"
	s.run("tercet cluster replace n1 --dir prod\nssh q1.example.com ip link set eth0 up")
	s.fails(setup, "holds data of another n1")
	s.run("ssh q1.example.com mv /var/lib/tercet /var/lib/tercet.old\n"+setup, "keeping your version of /etc/tercet.yaml")
	s.run("tercet cluster finish prod\nssh q1.example.com grep push-allow /etc/tercet.yaml")
}

func (s *site) checkManualsUser() {
	s.run(`export TERCET_CONTEXT=prod; cp prod/valkey.password FILE; grep '^tercet user set' "$REPOSITORY/docs/security.md" | sh`)
	c := s.valkeyClient("alice")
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
	s.run("ssh q1.example.com"+timer, "created backup")

	recipe := strings.Replace(s.commands("backup.md", "Rehearse a restore"), " &\n", " >&2 &\necho $! >rehearsal.pid\n", 1)
	out := s.run(recipe, "ok    quorum", "has 1 dead letter", "cluster: http://127.0.0.1:7390")
	const login = "export TERCET_TOKEN=$(cat rehearsal/rehearsal.token)\n"
	s.run(login + regexp.MustCompile("tercet parked redrive[^`]*").FindString(out))
	s.run(login+parked+" --server 127.0.0.1:7390", `"parked":0`)
	s.run(parked, `"parked":1`)
	s.fails("tercet topic list --token-file rehearsal/rehearsal.token", "no valid token")
	s.run("kill $(cat rehearsal.pid); flock rehearsal/lock true")

	s.run(`ssh q1.example.com grep -v ^tls- /etc/tercet.yaml >copy.yaml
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

func TestBackupToADirectoryAndRestore(t *testing.T) {
	onSite(t, func(s *site) {
		s.boot(1, 2, 3)
		steps := strings.Replace(s.commands("production.md", "Set it up"), "--valkey --backup s3://acme/tercet", "--backup /var/lib/nfs --backup-keep 30", 1)
		s.fails("ssh q1.example.com mkdir /var/lib/nfs\n"+steps, "the timer's user cannot use", "permission denied")
		s.run("for i in 1 2 3; do ssh 10.9.0.$i install -d -o tercet /var/lib/nfs; done\n"+steps, "prod/first-backup")
		s.run("ssh q2.example.com"+timer, "from node n1")
		s.run("ssh q2.example.com 'cat /etc/systemd/system/tercet-backup.service.d/*'", "ReadWritePaths=/var/lib/nfs")
		if out := s.run("ssh q2.example.com systemd-analyze verify tercet.service tercet-backup.service tercet-backup.timer"); strings.Contains(out, "tercet") {
			s.Error("systemd-analyze has complaints")
		}
		if out := s.run("tercet token revoke app --context prod\ntercet cluster finish prod", "refuses prod/app.token"); strings.Contains(out, "TERCET_TOKEN") {
			s.Errorf("finish recommends a revoked token:\n%s", out)
		}
		s.fails("tercet send orders m --context prod --token-file prod/app.token", "no valid token")

		s.run(`tercet topic create kept --context prod
			ssh q1.example.com systemctl start tercet-backup
			for i in 1 2 3; do ssh 10.9.0.$i 'systemctl stop tercet.service; rm -r /var/lib/tercet'; done
			ssh q1.example.com "tercet backup restore /var/lib/nfs --identity $SITE/prod/backup.key --data /var/lib/tercet
				chown -R tercet: /var/lib/tercet; systemctl start --no-block tercet.service"`)
		s.await("tercet topic list --context prod", "kept")
		s.run(`ssh 10.9.0.3 'chown -R root /var/lib/nfs; rm /etc/tercet/backup.env'
			for i in 2 3; do
				tercet cluster replace n$i --dir prod; tercet cluster renew prod; ssh 10.9.0.$i sudo tercet setup <prod/n$i.bundle
			done
			ssh 10.9.0.3 cat /etc/tercet/backup.env
			rm -r prod/first-backup
			tercet cluster finish prod | tee finish.txt
			test ! -e prod/first-backup`, "this host cannot take backups", `BACKUP_KEEP="30"`, "has no backup yet", "refuses prod/app.token")
		s.run(doctor, "none is recorded")
		s.run(`grep '^  tercet token' finish.txt | sh -e
			ssh q1.example.com 'chown -R tercet /var/lib/nfs; rm -r /var/lib/nfs/*; systemctl start tercet-backup'
			tercet cluster finish prod
			`+doctor, "The cluster is ready")
	})
}

func TestOwnCertificatesWithoutRoot(t *testing.T) {
	onSite(t, func(s *site) {
		s.boot(1, 2, 3)
		ca := testcert.New(t, t.TempDir())
		issue := func(host string) string {
			pair := ca.Issue(host, host)
			return " --tls-cert " + shell.Word(pair.CertFile) + " --tls-key " + shell.Word(pair.KeyFile)
		}
		s.run("tercet cluster init prod q1.example.com q2.example.com q3.example.com --tls-ca " + ca.CertFile +
			issue("q3.example.com") + issue("q1.example.com") + issue("q2.example.com"))
		s.run(`echo 'install -d -o nobody "/var/lib/a b"; cd "/var/lib/a b"; exec setpriv --reuid nobody "$@"' >user`)
		var backup string
		for _, i := range []string{"1", "2", "3"} {
			asUser := "ssh 10.9.0." + i + " sh $SITE/user "
			out := s.run(asUser + "tercet setup < prod/n" + i + ".bundle")
			printed := regexp.MustCompile(`(?m)^  .*`).FindAllString(out, -1)
			s.start("n"+i, asUser+"sh <<'END'\n"+printed[0]+"\nEND")
			backup = asUser + "sh <<'END'\n" + printed[1] + "\nEND"
		}
		s.run("tercet cluster finish prod\n" + doctor)
		s.run(backup, "created backup")
		s.run(backup, "skipped")
		s.run("tercet cluster renew prod" + issue("*.example.com") + "\nssh q1.example.com sh $SITE/user tercet setup <prod/n1.bundle")
		s.await("openssl s_client -connect q1.example.com:7300 </dev/null | openssl x509 -text", "DNS:*.example.com")
		s.fails("ssh q1.example.com sudo tercet setup <prod/n1.bundle", "was not set up for that node")
	})
}

func TestNodesConfiguredByHand(t *testing.T) {
	onSite(t, func(s *site) {
		s.boot(1, 2, 3, 4)
		const server = " tercet server --insecure --public-host '\\*' --data /var/lib/tercet --http 0.0.0.0:7300 " +
			"--peers n1=q1.example.com:7400,n2=q2.example.com:7400,n3=q3.example.com:7400 "
		const status = "tercet cluster status -o json --server 10.9.0.1:7300"
		s.fails("ssh q1.example.com timeout 60"+server+"--node-id n1 --peer q1.example.com:7400", "resolves to 127.0.1.1", "/etc/hosts")
		for _, i := range []string{"1", "2", "3"} {
			s.start("n"+i, "ssh 10.9.0."+i+" 'echo $$ >/run/tercet.pid; exec'"+server+"--node-id n"+i+" --peer 0.0.0.0:7400")
		}
		s.await(status, `"health":"ok"`)
		s.powerOff("q2.example.com")
		s.await("tercet cluster replace n2 --server 10.9.0.1:7300", "can join now")
		s.start("n4", "ssh q4.example.com"+server+"--node-id n2 --peer 10.9.0.4:7400 --join q1.example.com:7400")
		s.await(status+" | grep 10.9.0.4:7400", `"health":"ok"`)
	})
}
