-- A table of customers, and the user with which the source reads it. Choose another password.
create table customers (
    id bigint primary key,
    name text not null,
    email text,
    ssn text,
    credit_card text
);
-- Otherwise the record of an update lacks each large value that did not change.
-- It now has the old row in `before`, which the broker's masks must cover too.
alter table customers replica identity full;
insert into customers values (1, 'Ann', 'ann@example.com', '078-05-1120', '4111-1111-1111-1111');

create user rivven with replication password 'change me';
grant select on customers to rivven;
create publication customers for table customers;
