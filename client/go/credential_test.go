package kvnode

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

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
