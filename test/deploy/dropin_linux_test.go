//go:build !portable

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

const (
	dropIn = "localhost/tercet:valkey"
	ready  = "Ready to accept connections"
)

// valkeyBase returns the name of the image on which the target "valkey" is built.
func valkeyBase(t *testing.T) string {
	return regexp.MustCompile(`FROM (\S+) AS valkey`).FindStringSubmatch(readDeployFile(t, "docker/Dockerfile"))[1]
}

// importValkeyBase makes that image of BusyBox and this machine's Valkey.
func importValkeyBase(t *testing.T) {
	for _, name := range []string{"valkey-cli", "valkey-server"} {
		program, err := exec.LookPath(name)
		check(t, err)
		command(t, "install -D", program, inSandbox("root/usr/local/bin/"+name))
		for _, library := range regexp.MustCompile(`(=> )?(/\S+)`).FindAllStringSubmatch(command(t, "ldd", program), -1) {
			if library[1] == "" { // the loader
				command(t, "install -D", library[2], inSandbox("root"+library[2]))
			} else {
				command(t, "install -D -t", inSandbox("root/lib"), library[2])
			}
		}
	}
	importRoot(t, valkeyBase(t))
}

func testDropIn(t *testing.T) {
	command(t, "env DOCKER_BUILDKIT=1 "+docker+"build -f deploy/docker/Dockerfile --target valkey . -t", dropIn)
	t.Run("compose", testDropInCompose)
	t.Run("no password", testDropInWithoutPassword)
	t.Run("sources", testDropInSources)
	t.Run("file", testDropInFile)
	t.Run("sidecar", testDropInSidecar)
	t.Run("HTTP", testDropInHTTP)
	t.Run("doctor", testDropInDoctor)
	t.Run("users", testDropInUsers)
	t.Run("after Valkey", testDropInAfterValkey)
	t.Run("unused volume", testDropInWarnsOfLoss)
	t.Run("upgrade", testDropInUpgrade)
	t.Run("commands", testDropInCommands)
	t.Run("refusals", testDropInRefusals)
	t.Run("testcontainers", func(t *testing.T) {
		const script = `const { ValkeyContainer } = require("@testcontainers/valkey");
		(async () => {
			let c = await new ValkeyContainer(process.argv[1]).withPassword("a b").start();
			console.log((await c.exec(["valkey-cli", "-a", "a b", "ECHO", "admitted"])).output, (await c.exec(["valkey-cli", "PING"])).output);
			await c.stop();
			c = await new ValkeyContainer(process.argv[1]).withUsername("app").withPassword("secret").start();
			console.log("logged in as", require("child_process").execFileSync("valkey-cli", ["-u", c.getConnectionUrl(), "ACL", "WHOAMI"]).toString());
			await c.stop();
			c = await new ValkeyContainer(process.argv[1]).withPersistence(process.argv[2]).start();
			console.log(require("child_process").execFileSync("valkey-cli", ["-u", c.getConnectionUrl(), "ECHO", "from the host"]).toString());
			await c.stop();
		})()`
		command(t, "install -d -m 700", inSandbox("persistence"))
		out := command(t, "env -C test/deploy/testcontainers TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1 node -e",
			script, dropIn, inSandbox("persistence"))
		wantText(t, out, "admitted", "NOAUTH", "logged in as app", "from the host")
	})
}

// startDropIn is runContainer that waits for the server, and returns the start of a command line that runs in the container.
func startDropIn(t *testing.T, name, line string, args ...string) string {
	t.Helper()
	runContainer(t, name, line, args...)
	await(t, ready, docker+"logs", name)
	return docker + "exec " + name + " "
}

func logOf(t *testing.T, name string) string { return command(t, "sh -c", docker+"logs "+name+" 2>&1") }

// wantRefusal runs a container that must not start.
func wantRefusal(t *testing.T, line string, want ...string) {
	t.Helper()
	_, err := try(nil, words("timeout 60 "+docker+"run --rm "+line)...)
	if err == nil {
		t.Fatalf("%s succeeds", line)
	}
	_, output, _ := strings.Cut(err.Error(), "tercet: ")
	wantText(t, output, want...)
}

func testDropInCompose(t *testing.T) {
	const compose = "docker-compose -f test/deploy/testdata/dropin/password.yaml "
	const cli = compose + "exec -T worker valkey-cli -h "
	t.Setenv("PASSWORD", "first")
	command(t, compose+"up --wait")
	wantText(t, command(t, cli+"jobs GET key"), "NOAUTH")
	wantText(t, command(t, cli+"jobs -a first FLUSHALL"), "OK")
	wantText(t, command(t, cli+"jobs -a first SET key kept"), "OK")
	wantText(t, command(t, cli+"cache FLUSHALL"), "OK")
	if log := command(t, compose+"logs jobs"); strings.Count(log, "--appendonly, --save (") != 1 {
		t.Errorf("want one notice of the options without effect:\n%s", log)
	}
	command(t, compose+"exec -T jobs tercet send orders x")
	command(t, compose+"exec -T worker tercet send orders x --server http://cache:7300")
	_, err := try(nil, words(compose+"exec -T worker nc jobs 7300")...)
	wantText(t, err, "refused")
	command(t, compose+"down")

	t.Setenv("PASSWORD", "second")
	command(t, compose+"up --wait")
	wantText(t, command(t, cli+"jobs AUTH first"), "WRONGPASS")
	wantText(t, command(t, cli+"jobs -a second GET key"), "kept")
	command(t, compose+"down")
	wantRefusal(t, "-v app_jobs:/data "+dropIn, "the volume has a password")

	runContainer(t, "open", "-v app_jobs:/data -e TERCET_INSECURE=true -p 6379:6379 "+dropIn, "--requirepass", "")
	wantText(t, valkey(t, "GET", "key"), "kept")
}

func testDropInWithoutPassword(t *testing.T) {
	compose := "docker-compose -f " + configFile(t, "dropin/no-password.yaml") + " "
	command(t, compose+"up --wait")
	command(t, compose+"run --rm -T app")
	wantText(t, command(t, compose+"exec -T cache valkey-cli -h bitnami SET key kept"), "OK")
	wantText(t, command(t, compose+"exec -T bitnami valkey-cli FLUSHALL"), "not allowed")
	if log := command(t, compose+"logs cache"); strings.Count(log, "published port can hide") != 1 || strings.Contains(log, "without a password") {
		t.Errorf("want one warning:\n%s", log)
	}
	_, err := try(nil, words(compose+"exec -T bitnami nc cache 7300")...)
	wantText(t, err, "refused")
	command(t, compose+"down")

	command(t, compose+"up --wait")
	wantText(t, command(t, compose+"exec -T cache valkey-cli LRANGE jobs 0 -1"), "first")
	wantText(t, command(t, compose+"exec -T bitnami valkey-cli GET key"), "kept")
	command(t, compose+"exec -T bitnami tercet topic list")
	wantText(t, command(t, compose+"exec -T cache sh -c", `printf 'SELECT 3\nFLUSHDB ASYNC\nMULTI\nFLUSHALL\nEXEC\nSELECT 0\nDBSIZE\n' | valkey-cli`),
		"OK\nOK\nOK\nQUEUED\nOK\nOK\n0")
	command(t, compose+"down")
}

func testDropInSources(t *testing.T) {
	command(t, docker+"network create --subnet 203.0.113.0/24 public")
	ping := docker + "run --rm --network public " + dropIn + " valkey-cli -h "
	in := startDropIn(t, "exposed", "--network public "+dropIn)
	wantText(t, command(t, in+"valkey-cli PING"), "PONG")
	out, err := try(nil, words(ping+"exposed PING")...)
	wantText(t, fmt.Sprint(out, err), "DENIED", "--requirepass")

	startDropIn(t, "insecure", "--network public -e TERCET_INSECURE=true "+dropIn)
	wantText(t, command(t, ping+"insecure PING"), "PONG")

	in = startDropIn(t, "protected", "-h own "+dropIn+" --protected-mode yes --bind own 127.0.0.1 -192.0.2.1")
	wantText(t, command(t, in+"valkey-cli PING"), "PONG")
	out, err = try(nil, words(in+"valkey-cli -h own PING")...)
	wantText(t, fmt.Sprint(out, err), "DENIED")
}

func testDropInFile(t *testing.T) {
	file := inSandbox("jobs.conf")
	writeFile(t, file, "# Never evict.\nmaxmemory 512mb\nsave \"\"\ntcp-backlog 511\ndir ./\nrequirepass \"two words\"\n")
	in := startDropIn(t, "file", "-e TERCET_DATA=/data/other -v "+file+":/etc/jobs.conf:ro "+dropIn+" redis-server /etc/jobs.conf --port 6380")
	wantText(t, command(t, in+"valkey-cli -p 6380 PING"), "NOAUTH")
	wantText(t, command(t, in+"valkey-cli -p 6380 AUTH", "two words"), "OK")
	if log := logOf(t, "file"); strings.Count(log, "no effect") != 1 || !strings.Contains(log, "tcp-backlog in line 4") {
		t.Errorf("want one notice of the directives without effect:\n%s", log)
	}
	wantText(t, logOf(t, "file"), "/etc/jobs.conf:5: dir overrides TERCET_DATA, so the node uses /data/tercet")
	in = startDropIn(t, "stdin", dropIn, "sh", "-c", "echo requirepass piped | valkey-server -")
	wantText(t, command(t, in+"valkey-cli AUTH piped"), "OK")
}

// testDropInSidecar checks what a container in the same network namespace can do.
func testDropInSidecar(t *testing.T) {
	runContainer(t, "main", "--read-only "+dropIn+" --requirepass secret")
	in, sidecar := docker+"exec main ", docker+"run --rm --network container:main "+dropIn+" "
	command(t, in+"tercet send orders x") // while the node starts
	for _, line := range []string{"user set thief on nopass ~* +@all", "receive orders", "token create thief --scope admin"} {
		_, err := try(nil, words(sidecar+"tercet "+line)...)
		wantText(t, err, "token")
	}
	command(t, sidecar+"wget -q -O- http://127.0.0.1:7300/readyz")
	_, err := try(nil, words(sidecar+"nc 127.0.0.1 7400")...)
	wantText(t, err, "refused")

	token := regexp.MustCompile(`tct_\S+`).FindString(command(t, in+"tercet token create app --scope publish"))
	command(t, sidecar+"env TERCET_TOKEN="+token+" tercet send orders y")
	command(t, docker+"kill -s HUP main")
	await(t, "SIGHUP", "sh -c", docker+"logs main 2>&1")
	command(t, in+"tercet topic list --server http://localhost:7300")
	command(t, in+"tercet doctor")
	command(t, in+"tercet backup create --allow-plaintext /data/backup")

	second := startDropIn(t, "second", "--read-only --network container:main -v second:/second "+dropIn+" --port 6380 --dir /second")
	command(t, second+"tercet send other z")
	wantText(t, command(t, second+"valkey-cli -p 6380 KEYS *"), "other")

	command(t, docker+"kill main")
	command(t, docker+"start main")
	wantText(t, command(t, in+"tercet receive orders"), "x")
}

func testDropInCommands(t *testing.T) {
	for name, args := range map[string][]string{
		"redis":    {dropIn, "redis-server", "--port", "6380", "--requirepass", "secret", "--loglevel", "warning"},
		"flags":    {dropIn, "--port", "6380", "--requirepass", "secret"},
		"shell":    {dropIn, "sh", "-c", "exec redis-server --port 6380 --requirepass secret"},
		"variable": {"-e", "VALKEY_EXTRA_FLAGS=--port 6380 --requirepass secret", dropIn},
	} {
		runContainer(t, name, "--read-only", args...)
		await(t, "* "+ready, docker+"logs", name)
		wantText(t, command(t, docker+"exec "+name+" redis-cli -p 6380 AUTH secret"), "OK")
		command(t, docker+"stop -t 60", name)
		if code := command(t, docker+"wait", name); code != "0" {
			t.Errorf("%s: exit code %s", name, code)
		}
	}
}

func testDropInRefusals(t *testing.T) {
	used, foreign, earlier := inSandbox("used"), inSandbox("foreign"), inSandbox("earlier")
	command(t, "install -d -o 999", used)
	command(t, "install -d", foreign, earlier+"/data")
	writeFile(t, used+"/dump.rdb", "keys")
	const start = " " + dropIn + " --requirepass secret"
	writeFile(t, inSandbox("tokens.yaml"), authConfig)
	for line, want := range map[string]string{
		dropIn + " --requirepass --protected-mode no":                          "the password is empty",
		"-e REDIS_PASSWORD=secret " + dropIn:                                   "REDIS_PASSWORD is set",
		"-e TERCET_CONFIG=/c -v " + inSandbox("tokens.yaml") + ":/c " + dropIn: "bypass",
		dropIn + " /etc/valkey.conf":                                           "configuration file",
		start + " --cluster-enabled yes":                                       "--cluster-enabled",
		start + " --dir /var/lib/redis":                                        "on no volume",
		"-v " + used + ":/data" + start:                                        "tercet valkey copy",
		"-v " + used + ":/bitnami/valkey/data" + start:                         "tercet valkey copy",
		"-u 999:999 -v " + foreign + ":/data" + start:                          "chown -R 999:999",
		"-v fresh:/data:ro" + start:                                            "without :ro",
		"-v " + earlier + ":/var/lib/tercet" + start:                           "TERCET_DATA=",
	} {
		wantRefusal(t, line, want)
	}
	if left, _ := os.ReadDir(used); len(left) != 1 || command(t, "cat", used+"/dump.rdb") != "keys" {
		t.Errorf("Valkey's volume has changed: %v", left)
	}
}
