-- Consumer tokens carry this random number of 48 bits. A new user with the name of a deleted one gets another number.
ALTER TABLE user ADD COLUMN account_id INTEGER NOT NULL DEFAULT 0;
UPDATE user SET account_id = random() & 0xffffffffffff;

-- The accounts that a removed tenant had at its removal. Only their consumer tokens can drain its queues.
CREATE TABLE kept_account(
  tenant     TEXT NOT NULL,
  account_id INTEGER NOT NULL
) STRICT;
