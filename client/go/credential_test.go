package kvnode

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/credentials"
)

// From 1.75 on, gRPC takes the name for a handshake from the authority. Older versions do so without a ServerName.
func init() {
	newTLS = func(config *tls.Config) credentials.TransportCredentials {
		config = config.Clone()
		config.ServerName = ""
		return credentials.NewTLS(config)
	}
}

func TestServerNameIsTheNameThatIsVerified(t *testing.T) {
	t.Parallel()
	r := securedRing(t, 1)
	token := strings.Split(readText(r.path("app.credential")), ".")[1]
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(must(r.run("secret", "ca"))))
	put := func(endpoint, name string) error {
		config := Config{Endpoints: endpoint, Token: token, TLS: &tls.Config{RootCAs: roots, ServerName: name}, DisableRouting: true}
		return errorOf(connect(t, config).Put(ctx, "bank/k", 1))
	}
	tunnel := newTunnel(t, r, subnet+".254:0", 0).String()
	fails(t, put(tunnel, ""), codeCertificateName)
	ok(put(tunnel, r.addresses[0]))
	fails(t, put(r.endpoints(), "other.name"), codeCertificateName)
}

func TestATokenFileMayHaveAByteOrderMark(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for _, content := range []string{
		"\xef\xbb\xbfab\r\n", "\xff\xfea\x00b\x00\r\x00\n\x00", "\xfe\xff\x00a\x00b\x00\r\x00\n",
	} {
		ok(os.WriteFile(path, []byte(content), 0o600))
		equal(t, must(readLogin(path)).token, "ab")
	}
	// A file that ends within a character is still being written.
	ok(os.WriteFile(path, []byte("\xff\xfea\x00b"), 0o600))
	fails(t, errorOf(New(Config{Endpoints: "node", TokenFile: path})), codeSettingInvalid)
}

func TestACredentialIsAllThatAClientNeeds(t *testing.T) {
	t.Parallel()
	r := securedRing(t, 1)
	path := r.path("app.credential")
	credential := strings.TrimSpace(string(must(os.ReadFile(path))))
	token := strings.Split(credential, ".")[1]
	add := func(config Config) error {
		if config.Endpoints == "" {
			config.Endpoints = r.endpoints()
		}
		return errorOf(connect(t, config).Add(ctx, "bank/n", 1))
	}

	kv := connect(t, Config{Endpoints: r.endpoints(), TokenFile: path})
	must(kv.Add(ctx, "bank/n", 1))
	fails(t, errorOf(kv.Put(ctx, "other", 1)), "KV-ACC-003", ErrAccessDenied, ErrNotApplied)
	awaitRoutes(t, kv, 1)
	ok(add(Config{Token: "\ufeff\"" + credential + "\"\r\n", TLS: &tls.Config{ServerName: "any.name"}}))
	secret := string(must(os.ReadFile(r.path("ring.secret"))))
	for _, text := range []string{credential[:len(credential)-20], "Bearer " + credential, "x" + credential, secret} {
		err := errorOf(New(Config{Endpoints: r.endpoints(), Token: text}))
		fails(t, err, codeSettingInvalid)
		equal(t, strings.Contains(err.Error(), text[40:60]), false)
	}

	// A bare token needs the CA, and then the name counts.
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(must(r.run("secret", "ca"))))
	ok(add(Config{Token: token, TLS: &tls.Config{RootCAs: roots}}))
	fails(t, add(Config{Token: token, TLS: &tls.Config{RootCAs: roots, ServerName: "any.name"}}), codeCertificateName)
	fails(t, add(Config{Token: token, TLS: &tls.Config{}}), codeAuthorityUnknown, ErrAccessDenied)
	fails(t, add(Config{TLS: &tls.Config{RootCAs: roots}}), codeUnauthenticated, ErrAccessDenied)
	fails(t, add(Config{}), "KV-TLS-007", ErrAccessDenied, ErrNotApplied)
	fails(t, add(Config{Endpoints: sharedRing(t).endpoints(), Token: credential}), codeTLSNotSpoken, ErrAccessDenied)

	// The client follows its file to a new token, and then to a new secret.
	w := must(kv.Watch(within(t, patience), Query{Prefix: "bank/new"}))
	r.addUser("successor", path)
	must(r.run("user", "remove", "app"))
	must(kv.Add(ctx, "bank/n", 1))
	old := string(must(os.ReadFile(path)))
	id := strings.TrimSpace(must(r.run("secret", "add")))
	must(r.run("secret", "credential", path))
	must(r.run("secret", "promote", id))
	r.kill(0)
	r.startAll(t)
	must(kv.Put(ctx, "bank/new", 1))
	awaitEvent(w, "bank/new=1")
	fails(t, add(Config{Token: old}), codeAuthorityUnknown, ErrAccessDenied, ErrNotApplied)
}
