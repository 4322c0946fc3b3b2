-- Every output has dead letters, so the field that turned them on is no longer known.
UPDATE push
SET target = json_remove(target, '$.deadLetters')
WHERE CASE WHEN json_valid(target) THEN json_type(target, '$.deadLetters') IS NOT NULL END;

UPDATE home_assistant_topics
SET target = json_remove(target, '$.deadLetters')
WHERE CASE WHEN json_valid(target) THEN json_type(target, '$.deadLetters') IS NOT NULL END;
