//go:build integration && !portable

package frameworks

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestClientRecipesOnTheProductionCluster runs examples/sentinel/README.md. No write may fail or be repeated while a follower is
// silent, and every client must leave a leader that is silent, frozen or dead.
func TestClientRecipesOnTheProductionCluster(t *testing.T) {
	groups := map[string]func(*testing.T, *production) []framework{
		"others": func(t *testing.T, _ *production) []framework {
			return append(plainClients(t), prebuilt("redis-py8", pypi(t, "python/sentinel.py"), nil))
		},
		"Java": javaRecipes,
	}
	for name, clients := range groups {
		t.Run(name, func(t *testing.T) {
			p := startProduction(t)
			var all ledgers
			env := p.prepare()
			for _, client := range p.confine(clients(t, p)) { // one by one, because a start can need much processor time
				started := startLedgers(t, []framework{client}, env)
				started[0].enter(started[0].nextName())
				started[0].await(client.name, func() bool { return !started[0].adding() })
				all = append(all, started...)
			}
			for name, signs := range p.survive(all, "silent follower", p.silence, p.byRole()[1]) {
				t.Errorf("%s did not outlast the zone timeout: %q", name, signs)
			}
			if keys := p.incrementedTwice(); keys != "" {
				t.Errorf("clients have repeated their writes of %s", keys)
			}
			p.survive(all, "silent leader", p.silence, p.byRole()[0])
			p.survive(all, "frozen leader", p.freeze, p.byRole()[0])
			all.survive("killed leader", p.byRole()[0].Kill)
		})
	}
}

// javaRecipes returns the Java drivers, with a trust store in place of the JVM's own. Of Spring, it has only the producers.
func javaRecipes(t *testing.T, p *production) (clients []framework) {
	store := filepath.Join(t.TempDir(), "cacerts")
	output(t, nil, "keytool", "-importcert", "-noprompt", "-alias", "tercet", "-file", filepath.Join(p.dir, "prod/ca.pem"),
		"-keystore", store, "-storepass", "changeit")
	trusting := func(argv []string) []string {
		return slices.Insert(argv, 1, "-Djavax.net.ssl.trustStore="+store, "-Djavax.net.ssl.trustStorePassword=changeit")
	}
	for _, library := range javaLibraries {
		producer, worker := javaDriver(library)(t, 1)
		if library == "Redisson" {
			clients = append(clients, prebuilt(library, trusting(producer), trusting(worker)))
		} else {
			clients = append(clients, prebuilt(library, trusting(producer), nil))
		}
	}
	return clients
}

// incrementedTwice lists the keys of plain clients whose value is above 1. Some clients repeat a command without an error.
func (p *production) incrementedTwice() string {
	const script = `local keys = {}
for _, key in ipairs(redis.call("KEYS", "*:[0-9]*")) do
	if (tonumber(redis.pcall("GET", key)) or 0) > 1 then table.insert(keys, key) end
end
return keys`
	const cli = "REDISCLI_AUTH=$(cat prod/valkey.password) valkey-cli -e -h %s --tls --cacert prod/ca.pem EVAL '%s' 0"
	return strings.Join(strings.Fields(p.run(fmt.Sprintf(cli, p.byRole()[0].address, script))), ", ")
}

// TestPythonRecipesLetCommandsBlock waits for an RQ job's result, among others, for longer than the recipes' timeout.
func TestPythonRecipesLetCommandsBlock(t *testing.T) {
	p := startProduction(t)
	output(t, p.prepare(), p.command(pypi(t, "python/blocking.py")...)...)
}
