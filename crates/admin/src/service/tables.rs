//! The tables of runs, as the admin service returns them.

use everspan_admin_api::{ReadTableRequest, TableColumn, TablePage};
use everspan_archive::{Cell, ColumnKind};
use everspan_gateway::{Frontend, TableRequest};
use tonic::{Request, Response, Status};

pub(super) async fn read(
    frontend: &Frontend,
    request: Request<ReadTableRequest>,
) -> Result<Response<TablePage>, Status> {
    let ReadTableRequest { namespace, table, columns, query, skip_archive, page_token } =
        request.get_ref();
    let wanted =
        TableRequest { namespace, table, columns, query, skips_archive: *skip_archive, page_token };
    let found = frontend.read_table(request.extensions(), wanted).await?;
    let kinds: Vec<_> = found.columns.iter().map(|at| &found.table.columns()[*at].kind).collect();
    let mut page = TablePage {
        columns: vec![TableColumn::default(); kinds.len()],
        run_ids: Vec::new(),
        is_archived: found.is_archived,
        has_archive: found.has_archive,
        next_page_token: found.next_page_token.into(),
    };
    for (run, cells) in found.rows {
        page.run_ids.extend_from_slice(run.0.as_bytes());
        for ((column, kind), cell) in page.columns.iter_mut().zip(&kinds).zip(cells) {
            push(column, kind, cell);
        }
    }
    let mut response = Response::new(page);
    response.extensions_mut().insert(found.unsent);
    Ok(response)
}

fn push(column: &mut TableColumn, kind: &ColumnKind, cell: Cell) {
    column.is_null.push(matches!(cell, Cell::Null | Cell::Bytes(_)));
    match (cell, kind) {
        (Cell::Text(text), _) => column.texts.push(text),
        (Cell::Int(number) | Cell::Time(number), _) => column.integers.push(number),
        (Cell::Double(number), _) => column.doubles.push(number),
        (_, ColumnKind::Int | ColumnKind::Time) => column.integers.push(0),
        (_, ColumnKind::Double) => column.doubles.push(0.0),
        _ => column.texts.push(String::new()),
    }
}
