package main

import (
	"database/sql"
	"errors"
	"time"

	"github.com/lib/pq"
)

// More connections would only cost the server time.
const connectionsMax = 64

const schema = `
	CREATE TABLE keys (key text PRIMARY KEY, value bytea) WITH (fillfactor = 50);
	CREATE TABLE accounts (name text PRIMARY KEY, balance bigint) WITH (fillfactor = 20);
	CREATE FUNCTION add_to_both(first text, second text, change bigint) RETURNS void LANGUAGE plpgsql AS '
		BEGIN
			UPDATE accounts SET balance = balance + change WHERE name = first;
			UPDATE accounts SET balance = balance - change WHERE name = second;
		END'`

// postgres is called at its primary, which has the first address, with prepared statements.
type postgres struct {
	url                                                   string
	db                                                    *sql.DB
	update, publish, query, balances, setBalance, addBoth *sql.Stmt
}

func newPostgres(addresses []string) system {
	p := &postgres{url: "postgres://postgres@" + addresses[0] + "/postgres?sslmode=disable"}
	p.db = checked(sql.Open("postgres", p.url))
	p.db.SetMaxOpenConns(connectionsMax)
	p.db.SetMaxIdleConns(connectionsMax)
	checked(p.db.Exec(schema))
	const update = "UPDATE keys SET value = $2 WHERE key = $1"
	for statement, text := range map[**sql.Stmt]string{
		&p.update:     update,
		&p.publish:    update + " RETURNING pg_notify(key, encode(value, 'escape'))",
		&p.query:      "SELECT value FROM keys WHERE key = $1",
		&p.balances:   "SELECT a.balance, b.balance FROM accounts a, accounts b WHERE a.name = $1 AND b.name = $2",
		&p.setBalance: "UPDATE accounts SET balance = $2 WHERE name = $1",
		&p.addBoth:    "SELECT add_to_both($1, $2, $3)",
	} {
		*statement = checked(p.db.Prepare(text))
	}
	return p
}

func (p *postgres) create(key string, value []byte) {
	checked(p.db.Exec("INSERT INTO keys VALUES ($1, $2)", key, value))
}

func (p *postgres) createAccount(name string) {
	checked(p.db.Exec("INSERT INTO accounts VALUES ($1, 0)", name))
}

func (p *postgres) write(key string, value []byte) {
	if key == watchedKey {
		checked(p.publish.Exec(key, value))
	} else {
		checked(p.update.Exec(key, value))
	}
}

func (p *postgres) read(key string) { check(p.query.QueryRow(key).Scan(new([]byte))) }

func (p *postgres) balance(account string) (balance int) {
	check(p.balances.QueryRow(account, account).Scan(&balance, new(int)))
	return balance
}

// inLockOrder returns the accounts in an order that cannot deadlock, and the change of the first.
func inLockOrder(from, to string) (first, second string, change int) {
	if from < to {
		return from, to, -1
	}
	return to, from, 1
}

func (p *postgres) transfer(from, to string) {
	for {
		var failure *pq.Error
		if err := p.tryTransfer(inLockOrder(from, to)); !errors.As(err, &failure) || failure.Code.Name() != "serialization_failure" {
			check(err)
			return
		}
	}
}

func (p *postgres) tryTransfer(first, second string, change int) error {
	tx := checked(p.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable}))
	defer tx.Rollback()
	var a, b int
	if err := tx.Stmt(p.balances).QueryRow(first, second).Scan(&a, &b); err != nil {
		return err
	}
	set := tx.Stmt(p.setBalance)
	if _, err := set.Exec(first, a+change); err != nil {
		return err
	}
	if _, err := set.Exec(second, b-change); err != nil {
		return err
	}
	return tx.Commit()
}

func (p *postgres) transferBlindly(from, to string) { checked(p.addBoth.Exec(inLockOrder(from, to))) }

func (p *postgres) watch(_ int, receive func([]byte)) func() {
	listener := pq.NewListener(p.url, time.Second, time.Minute, nil)
	check(listener.Listen(watchedKey))
	go func() {
		for notification := range listener.Notify {
			// nil reports a new connection.
			if notification != nil {
				receive([]byte(notification.Extra))
			}
		}
	}()
	return func() { listener.Close() }
}
