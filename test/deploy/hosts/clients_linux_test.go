//go:build integration && !portable

package hosts

import (
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/server/certs"
	"tercet.dev/tercet/server/client"
)

// An application has its own copies of the CA, the token and the password, so it notices if the cluster changes one.
type application struct {
	*site
	tls             *tls.Config
	token, password string
	// hosts are those in its settings.
	hosts []int
}

// newApplication copies the secrets of the directory prod, for a cluster on the first three hosts.
func (s *site) newApplication() application {
	s.run("mkdir -p application && cp prod/{ca.pem,app.token,valkey.password} application")
	roots, err := certs.Pool(s.dir + "/application/ca.pem")
	s.check(err)
	return application{
		site: s, tls: &tls.Config{RootCAs: roots}, hosts: []int{1, 2, 3},
		token: s.run("cat application/app.token"), password: s.run("cat application/valkey.password"),
	}
}

// on returns the application with other hosts in its settings.
func (a application) on(hosts ...int) application {
	a.hosts = hosts
	return a
}

// addresses formats each host's number.
func (a application) addresses(format string) (all []string) {
	for _, i := range a.hosts {
		all = append(all, a.localize(fmt.Sprintf(format, i)))
	}
	return all
}

func (a application) urls() []string { return a.addresses("https://q%d.example.com:7300") }

func (a application) httpClient() *client.Client {
	c, err := client.New(client.Config{Servers: a.urls(), Token: a.token, TLS: a.tls})
	a.check(err)
	a.Cleanup(c.Close)
	return c
}

// valkeyClient connects through the sentinels, with the timeouts of examples/sentinel.
func (a application) valkeyClient(user string) valkey.Client {
	dialer := net.Dialer{Timeout: time.Second, KeepAlive: time.Second}
	c, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: a.addresses("q%d.example.com:6379"),
		Username:    user, Password: a.password, TLSConfig: a.tls, DisableCache: true, Dialer: dialer, ConnWriteTimeout: 2 * time.Second,
		Sentinel: valkey.SentinelOption{MasterSet: "mymaster", Password: a.password, TLSConfig: a.tls, Dialer: dialer},
	})
	a.check(err)
	a.Cleanup(c.Close)
	return c
}

// startClients starts a worker with the manual's settings, and a ledger. The result checks that they still work, with
// their first settings, and that no confirmed write is lost.
func (s *site) startClients() (verify func()) {
	connect := s.commands("production.md", "Connect an application") + "\n"
	s.run(connect, "PONG")
	s.start("worker", connect+`exec tercet receive jobs --group g --worker --exec 'cat >>finished'`)
	ledger := s.newApplication().startLedger()
	return func() {
		s.Helper()
		job := "job-" + rand.Text()
		s.run("tercet send jobs --context prod " + job)
		s.await("cat finished", job)
		ledger.verify()
	}
}
